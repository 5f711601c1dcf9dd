<?php // PHP sessions in php-memcached, with the binary protocol and locking: requests of one visitor.
ini_set('session.save_handler', 'memcached');
ini_set('memcached.sess_binary_protocol', '1');
ini_set('memcached.sess_locking', '1');
ini_set('session.save_path', '127.0.0.1:' . getenv('MEMCACHED_PORT'));
ini_set('session.use_cookies', '0');
ini_set('session.cache_limiter', '');
for ($i = 1; $i <= 3; $i++) {
    session_id('visitor');
    session_start();
    $_SESSION['n'] = ($_SESSION['n'] ?? 0) + 1;
    session_write_close();
}
session_start();
assert($_SESSION['n'] === 3);
session_regenerate_id(true);
session_write_close();
session_id('visitor');
session_start();
assert($_SESSION === []);
session_destroy();
