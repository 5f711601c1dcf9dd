<?php // Symfony Cache, RedisAdapter: compute once, many items at a time, clear the pool.
require 'Symfony/Component/Cache/autoload.php';
use Symfony\Component\Cache\Adapter\RedisAdapter;

$redis = RedisAdapter::createConnection('redis://127.0.0.1:' . getenv('PORT'));
$cache = new RedisAdapter($redis, 'app', 60);
assert($cache->get('page', fn() => 'first') === 'first' && $cache->get('page', fn() => 'second') === 'first');
foreach ($cache->getItems(['a', 'b', 'c']) as $key => $item) $cache->saveDeferred($item->set($key));
assert($cache->commit());
assert(array_map(fn($item) => $item->get(), iterator_to_array($cache->getItems(['a', 'c']))) === ['a' => 'a', 'c' => 'c']);
assert($cache->deleteItems(['a', 'b']) && !$cache->hasItem('a') && $cache->hasItem('c'));
assert($cache->clear() && !$cache->hasItem('page'));
