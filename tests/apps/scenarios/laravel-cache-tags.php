<?php // Laravel's cache tags: flushing a tag ends its entries, and frees them.
require __DIR__ . '/../laravel.php';

$cache->tags(['people', 'authors'])->put('first', 'a', 60);
$cache->tags(['people', 'artists'])->forever('second', 'b');
assert($cache->tags(['people', 'authors'])->get('first') === 'a');
$cache->tags('authors')->flush();
assert($cache->tags(['people', 'authors'])->get('first') === null && $cache->tags(['people', 'artists'])->get('second') === 'b');
$cache->tags('people')->flush();
assert($cache->tags(['people', 'artists'])->get('second') === null);
assert($redis->connection()->keys('*:second') === [], 'an entry without a time to live is left behind');
