<?php // Laravel's Redis::throttle, and Redis::funnel, whose script has several keys.
require __DIR__ . '/../laravel.php';

$attempt = fn($limiter, $body) => $limiter->block(0)->then($body, fn() => 'refused');
$throttle = $redis->throttle('mail')->allow(2)->every(60);
$results = array_map(fn() => $attempt($throttle, fn() => 'ran'), [1, 2, 3]);
assert($results === ['ran', 'ran', 'refused']);

foreach ([$redis->funnel('{report}'), $redis->funnel('report')] as $funnel) {
    $nest = fn($body) => fn() => $attempt($funnel->limit(2), $body);
    assert($nest($nest($nest(fn() => 'ran')))() === 'refused');
    assert($nest($nest(fn() => 'ran'))() === 'ran');
}
