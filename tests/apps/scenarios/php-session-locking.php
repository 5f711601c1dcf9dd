<?php // PHP sessions in phpredis with locking on: four requests of one visitor, each a process.
if (($argv[1] ?? '') === 'request') {
    ini_set('session.save_handler', 'redis');
    ini_set('session.save_path', 'tcp://127.0.0.1:' . getenv('PORT'));
    ini_set('redis.session.locking_enabled', '1');
    ini_set('redis.session.lock_expire', '30');
    session_id('visitor');
    session_start();
    echo $_SESSION['n'] = ($_SESSION['n'] ?? 0) + 1;
    exit;
}
$pages = [];
for ($i = 0; $i < 4; $i++) {
    $pages[] = shell_exec(escapeshellarg(PHP_BINARY) . ' -d display_errors=0 ' . escapeshellarg(__FILE__) . ' request');
}
assert($pages === ['1', '2', '3', '4'], 'the visitor counted ' . implode(', ', $pages));
