<?php // php-redis on several nodes: php cluster.php PORT PRIMARIES
$cluster = new RedisCluster(null, ['127.0.0.1:' . $argv[1]], 5, 5);
for ($i = 0; $i < 100; $i++) {
    $cluster->set("p$i", "v$i");
    if ($cluster->get("p$i") !== "v$i") { echo "p$i is not v$i"; exit(1); }
}
$cluster->multi();
$cluster->set('{t}1', 'x');
$cluster->get('{t}1');
if (count($cluster->exec()) !== 2 || count($cluster->_masters()) !== (int) $argv[2]) exit(1);
