<?php
// PHP sessions in phpredis, with locking. Usage: php_sessions.php before|after PORT

[, $phase, $port] = $argv;
ini_set('session.save_handler', 'redis');
ini_set('session.save_path', "tcp://127.0.0.1:$port");
ini_set('session.use_cookies', '0');
ini_set('redis.session.locking_enabled', '1');
ini_set('redis.session.lock_retries', '-1');
set_error_handler(fn ($level, $message) => throw new ErrorException($message));

function check(bool $holds, string $what): void
{
    $holds or throw new Exception("not true: $what");
}

const CART = ['茶' => 2, 'bytes' => "\0\xff\r\n"];
session_id('visitor');

if ($phase === 'before') {
    session_start();
    $_SESSION = ['cart' => CART, 'visits' => 0];
    session_write_close();
    exit;
}

if ($phase === 'visit') {
    for ($i = 0; $i < 25; $i++) {
        session_start();
        $_SESSION['visits']++;
        session_write_close();
    }
    exit;
}

$redis = new Redis();
$redis->connect('127.0.0.1', (int) $port);
check($redis->ttl('PHPREDIS_SESSION:visitor') > 0, 'the session keeps its lifetime');

$visit = fn () => proc_open([PHP_BINARY, __FILE__, 'visit', $port], [], $pipes);
foreach (array_map($visit, range(1, 4)) as $process) {
    check(proc_close($process) === 0, 'each request succeeds');
}

session_start();
check($_SESSION === ['cart' => CART, 'visits' => 100], 'the lock protects each update');

session_destroy();
check($redis->dbSize() === 0, 'the session and its lock are gone');
