// node-redis on several nodes: node cluster.js PORT
const redis = require('redis');
const assert = require('assert');

(async () => {
  const cluster = redis.createCluster({ rootNodes: [{ url: `redis://127.0.0.1:${process.argv[2]}` }] });
  await cluster.connect();
  for (let i = 0; i < 100; i++) {
    await cluster.set(`n${i}`, `v${i}`);
    assert.strictEqual(await cluster.get(`n${i}`), `v${i}`);
  }
  assert.deepStrictEqual(await cluster.multi().set('{t}1', 'a').get('{t}1').exec(), ['OK', 'a']);
  await cluster.quit();
})().catch((error) => { console.error(error); process.exit(1); });
