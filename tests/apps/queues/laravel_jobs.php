<?php // Enqueues $JOB_COUNT jobs on $PORT, and takes each once.
require __DIR__ . '/../laravel.php';
require 'Illuminate/Queue/autoload.php';

$queue = new Illuminate\Queue\RedisQueue($redis, 'default', 'default', 60);
$queue->setContainer($app);
$numbers = range(1, (int) getenv('JOB_COUNT'));
foreach ($numbers as $number) {
    $queue->push('Job', $number);
}
$done = [];
while ($job = $queue->pop()) {
    $done[] = $job->payload()['data'];
    $job->delete();
}
exit($done === $numbers && $queue->size() === 0 ? 0 : 1);
