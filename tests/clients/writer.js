// node-redis writes new keys and reads them back until it is killed, a line for each: node writer.js PORT PREFIX
// Version 4 asks for slots only after a redirect, and would dial a dead node for ever: so it is told not to, and made anew after an error.
const redis = require('redis');
const [port, prefix] = process.argv.slice(2);
const defaults = { socket: { reconnectStrategy: () => new Error('not dialled again') } };

(async () => {
  for (let i = 0; ; ) {
    const cluster = redis.createCluster({ rootNodes: [{ url: `redis://127.0.0.1:${port}` }], defaults });
    cluster.on('error', (error) => console.log(`error ${error.message}`));
    try {
      await cluster.connect();
      for (;;) {
        const key = prefix + i++;
        await cluster.set(key, key);
        console.log(`ok ${key}`);
        if ((await cluster.get(key)) !== key) throw new Error('another value');
      }
    } catch (error) {
      console.log(`error ${error.message}`);
      await cluster.disconnect().catch(() => {});
    }
  }
})();
