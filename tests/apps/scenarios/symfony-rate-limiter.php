<?php // Symfony RateLimiter on a Redis cache pool and a Redis lock: three requests an hour.
require 'Symfony/Component/Cache/autoload.php';
require 'Symfony/Component/RateLimiter/autoload.php';
use Symfony\Component\Cache\Adapter\RedisAdapter;
use Symfony\Component\Lock\{LockFactory, Store\RedisStore};
use Symfony\Component\RateLimiter\{RateLimiterFactory, Storage\CacheStorage};

$redis = RedisAdapter::createConnection('redis://127.0.0.1:' . getenv('PORT'));
$factory = new RateLimiterFactory(
    ['id' => 'login', 'policy' => 'sliding_window', 'limit' => 3, 'interval' => '1 hour'],
    new CacheStorage(new RedisAdapter($redis)),
    new LockFactory(new RedisStore($redis)),
);
$accepted = array_map(fn() => $factory->create('client')->consume()->isAccepted(), range(1, 5));
assert($accepted === [true, true, true, false, false]);
