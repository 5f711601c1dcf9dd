<?php // PHP sessions in phpredis, without locking (its default): three requests of one visitor.
ini_set('session.save_handler', 'redis');
ini_set('session.save_path', 'tcp://127.0.0.1:' . getenv('PORT'));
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
