<?php // The connections and the cache of the Laravel scenarios.
require 'Illuminate/Cache/autoload.php';
require 'Illuminate/Container/autoload.php';
require 'Illuminate/Redis/autoload.php';

$server = ['host' => '127.0.0.1', 'port' => (int) getenv('PORT')];
$app = new Illuminate\Container\Container();
$redis = new Illuminate\Redis\RedisManager($app, 'phpredis', [
    'options' => ['prefix' => 'laravel_'],
    'default' => $server + ['database' => 1],
    'single' => $server + ['database' => 2],
]);
$cache = new Illuminate\Cache\Repository(new Illuminate\Cache\RedisStore($redis, 'cache'));
