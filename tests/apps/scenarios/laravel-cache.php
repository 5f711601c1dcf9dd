<?php // Laravel's Cache on Redis: remember, many, counters, forget, flush.
require __DIR__ . '/../laravel.php';

assert($cache->remember('page', 60, fn() => 'first') === 'first' && $cache->remember('page', 60, fn() => 'second') === 'first');
assert($cache->putMany(['a' => 'x', 'b' => 'y', 'c' => 'z'], 60));
assert($cache->many(['a', 'c', 'd']) === ['a' => 'x', 'c' => 'z', 'd' => null]);
assert($cache->increment('n', 5) === 5 && $cache->decrement('n') === 4);
assert($cache->forever('kept', [1]) && $cache->pull('kept') === [1] && !$cache->has('kept'));
assert($cache->flush() && !$cache->has('page'));
