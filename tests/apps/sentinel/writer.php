<?php
// Writes through php-redis, which leaves the discovery loop to the application.
$number = 0;
while (true) {
    foreach (explode(' ', getenv('SENTINELS')) as $port) {
        try {
            $address = (new RedisSentinel('127.0.0.1', (int) $port))->getMasterAddrByName('db2');
            if (!$address) {
                continue;
            }
            $client = new Redis();
            $client->connect($address[0], (int) $address[1]);
            $client->select(2);
            while ($client->sAdd('php', $number) !== false) {
                echo $number++, "\n";
                usleep(10000);
            }
        } catch (RedisException) {
            usleep(100000);
        }
    }
}
