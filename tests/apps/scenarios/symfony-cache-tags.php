<?php // Symfony Cache, RedisTagAwareAdapter: items are invalidated by their tag, and deleted.
require 'Symfony/Component/Cache/autoload.php';
use Symfony\Component\Cache\Adapter\{RedisAdapter, RedisTagAwareAdapter};

$redis = RedisAdapter::createConnection('redis://127.0.0.1:' . getenv('PORT') . '/2');
$cache = new RedisTagAwareAdapter($redis, 'app', 60);
$page = fn($key, $tag, $value) => $cache->get($key, function ($item) use ($tag, $value) { $item->tag($tag); return $value; });
$page('one', 'news', 'old');
$page('two', 'news', 'old');
$page('three', 'shop', 'old');
assert($page('one', 'news', 'new') === 'old', 'nothing is cached');
$cache->invalidateTags(['news']);
assert($page('one', 'news', 'new') === 'new' && $page('two', 'news', 'new') === 'new', 'an invalidated item is still served');
assert($page('three', 'shop', 'new') === 'old');
$cache->delete('three');
assert($page('three', 'shop', 'new') === 'new', 'a deleted item is still served');
