<?php // Laravel's redis session driver: a session lasts over requests and ends at logout.
require __DIR__ . '/../laravel.php';
require 'Illuminate/Session/autoload.php';
use Illuminate\Session\{CacheBasedSessionHandler, Store};

$id = null;
foreach ([1, 2, 3] as $visits) {
    $session = new Store('app', new CacheBasedSessionHandler($cache, 120), $id);
    $session->start();
    assert($session->increment('visits') === $visits);
    $session->save();
    $id = $session->getId();
}
$session->invalidate();
assert(!$cache->has($id));
