<?php // Symfony's RedisSessionHandler: a session lasts over requests and ends at logout.
require 'Symfony/Component/Cache/autoload.php';
require 'Symfony/Component/HttpFoundation/autoload.php';
use Symfony\Component\HttpFoundation\Session\Session;
use Symfony\Component\HttpFoundation\Session\Storage\Handler\SessionHandlerFactory;
use Symfony\Component\HttpFoundation\Session\Storage\NativeSessionStorage;

$handler = SessionHandlerFactory::createHandler('redis://127.0.0.1:' . getenv('PORT'));
foreach ([0, 1, 2] as $visits) {
    $session = new Session(new NativeSessionStorage([], $handler));
    assert($session->get('visits', 0) === $visits);
    $session->set('visits', $visits + 1);
    $session->save();
}
$id = $session->getId();
$session->start();
$session->invalidate();
assert($handler->read($id) === '');
