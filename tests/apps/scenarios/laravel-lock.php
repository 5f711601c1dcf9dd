<?php // Laravel's Cache::lock: it excludes, and is free after its closure.
require __DIR__ . '/../laravel.php';

$inside = $cache->lock('report', 30)->get(fn() => ['other' => $cache->lock('report', 30)->get()]);
assert($inside === ['other' => false]);
$next = $cache->lock('report', 30);
assert($next->get(), 'the lock is still held');
assert($cache->restoreLock('report', $next->owner())->release());
