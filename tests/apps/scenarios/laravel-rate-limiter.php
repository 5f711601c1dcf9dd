<?php // Laravel's RateLimiter (the throttle middleware): three attempts a minute.
require __DIR__ . '/../laravel.php';

$limiter = new Illuminate\Cache\RateLimiter($cache);
$allowed = fn() => count(array_filter(range(1, 8), fn() => $limiter->attempt('login', 3, fn() => true, 60)));
assert(($n = $allowed()) === 3, "$n of 8 attempts were allowed, the limit is 3");
assert($limiter->availableIn('login') > 0);
assert($redis->connection()->ttl('cache:login') > 0, 'the counter never expires');
$limiter->clear('login');
assert($allowed() === 3);
