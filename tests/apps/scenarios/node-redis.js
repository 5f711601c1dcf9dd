// node-redis as a cache client: strings, a transaction with WATCH, a scan.
const assert = require('node:assert');
const { createClient, WatchError } = require('redis');

(async () => {
  const client = createClient({ url: `redis://127.0.0.1:${process.env.PORT}` });
  await client.connect();
  assert.equal(await client.set('page', 'one', { EX: 60, NX: true }), 'OK');
  await client.mSet(['a', '1', 'b', '2']);
  assert.deepEqual(await client.mGet(['a', 'b', 'c']), ['1', '2', null]);
  const increment = async () => {
    await client.watch('a');
    return client.multi().incr('a').expire('a', 60).exec();
  };
  // A failover ends a watch, as a concurrent write does.
  const retry = error => (error instanceof WatchError ? increment() : Promise.reject(error));
  assert.deepEqual(await increment().catch(retry), [2, true]);
  const keys = new Set();
  for await (const key of client.scanIterator()) keys.add(key);
  assert.equal(keys.size, 3);
  await client.quit();
})().catch(error => { console.error(String(error)); process.exit(1); });
