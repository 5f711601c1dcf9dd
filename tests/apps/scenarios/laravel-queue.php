<?php // Laravel's queue on Redis: jobs are pushed, delayed, reserved, released and deleted.
require __DIR__ . '/../laravel.php';
require 'Illuminate/Queue/autoload.php';

$queue = new Illuminate\Queue\RedisQueue($redis, 'default', 'default', 60);
$queue->setContainer($app);
class Greet { static $done = []; function fire($job, $data) { self::$done[] = $data['to']; $job->delete(); } }

$queue->push('Greet', ['to' => 'now']);
$queue->later(1, 'Greet', ['to' => 'later']);
assert($queue->size() === 2, 'the jobs are not in the queue');
$queue->pop()->release(0);
for ($i = 0; $i < 50 && count(Greet::$done) < 2; $i++) {
    $queue->pop()?->fire();
    usleep(100000);
}
sort(Greet::$done);
assert(Greet::$done === ['later', 'now'] && $queue->size() === 0 && $queue->pop() === null);
