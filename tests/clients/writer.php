<?php // One RedisCluster of php-redis writes new keys and reads them back until it is killed, a line for each: php writer.php PORT PREFIX
// A send that fails is told as a notice.
set_error_handler(function ($level, $text) { echo "error $text\n"; });
$cluster = new RedisCluster(null, ['127.0.0.1:' . $argv[1]], 5, 5);
for ($i = 0;; $i++) {
    $key = $argv[2] . $i;
    try {
        $cluster->clearLastError();
        if (!$cluster->set($key, $key)) throw new Exception($cluster->getLastError() ?? 'not set');
        echo "ok $key\n";
        if ($cluster->get($key) !== $key) throw new Exception($cluster->getLastError() ?? 'another value');
    } catch (Exception $error) {
        echo "error {$error->getMessage()}\n";
    }
}
