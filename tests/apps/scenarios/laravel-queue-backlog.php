<?php // One pop of Laravel's queue moves 100,000 due jobs in one script, and loses none.
require __DIR__ . '/../laravel.php';
require 'Illuminate/Queue/autoload.php';

const JOBS = 100000;
$queue = new Illuminate\Queue\RedisQueue($redis, 'default', 'single', 60);
$queue->setContainer($app);
$client = $redis->connection('single')->client();

for ($first = 0; $first < JOBS; $first += 1000) {
    $client->pipeline();
    for ($n = $first; $n < $first + 1000; $n++) {
        $queue->later(-1, 'Greet', ['n' => $n]);
    }
    $client->exec();
}
assert($client->zCard('queues:default:delayed') === JOBS, 'the jobs are not delayed');

$seen = [$queue->pop()->payload()['data']['n'] => true];
for ($first = 0; $first < JOBS; $first += 5000) {
    foreach ($client->lRange('queues:default', $first, $first + 4999) as $job) {
        $seen[json_decode($job)->data->n] = true;
    }
}
assert(count($seen) === JOBS && $queue->size() === JOBS, count($seen) . ' jobs are left');
