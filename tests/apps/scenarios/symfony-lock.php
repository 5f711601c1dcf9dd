<?php // Symfony Lock, RedisStore: exclusive and shared locks.
require 'Symfony/Component/Cache/autoload.php';
require 'Symfony/Component/Lock/autoload.php';
use Symfony\Component\Lock\{LockFactory, Store\StoreFactory};

$factory = new LockFactory(StoreFactory::createStore('redis://127.0.0.1:' . getenv('PORT')));
[$one, $other] = [$factory->createLock('report', 60), $factory->createLock('report', 60)];
assert($one->acquire() && !$other->acquire() && !$other->acquireRead());
$one->refresh();
assert($one->isAcquired());
$one->release();
assert($one->acquireRead() && $other->acquireRead() && !$one->acquire());
