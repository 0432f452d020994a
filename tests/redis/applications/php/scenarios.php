<?php
// phpredis and Symfony's cache and lock, with one client per node. Arguments: a function, the ports.

use Symfony\Component\Cache\Adapter\RedisAdapter;
use Symfony\Component\Cache\Adapter\RedisTagAwareAdapter;
use Symfony\Component\Cache\Adapter\TagAwareAdapter;
use Symfony\Component\Lock\LockFactory;
use Symfony\Component\Lock\Store\RedisStore;

require 'Symfony/Component/Cache/autoload.php';
require 'Symfony/Component/Lock/autoload.php';

// Debian's configuration turns assert() off.
function check(bool $right, string $otherwise): void
{
    $right or throw new AssertionError($otherwise);
}

function connect(string $port): Redis
{
    return RedisAdapter::createConnection("redis://127.0.0.1:$port");
}

function open_session(string $port, string $id): void
{
    ini_set('session.save_handler', 'redis');
    session_save_path("tcp://127.0.0.1:$port");
    session_id($id);
    session_start() or throw new RuntimeException('the session did not start');
}

/** One request. Returns the number of its visit, and the session's id. */
function visit(string $port, string $id, string $end = 'session_write_close'): array
{
    open_session($port, $id);
    $visits = $_SESSION['visits'] = ($_SESSION['visits'] ?? 0) + 1;
    $end();
    $id = session_id();
    session_write_close();
    return [$visits, $id];
}

function login(): void
{
    session_regenerate_id(true);
}

function sessions(array $ports): void
{
    visit($ports[0], 'guest');
    [$visits, $user] = visit($ports[1], 'guest', 'login');
    check($visits === 2 && visit($ports[2], 'guest')[0] === 1, 'login did not move the session');
    check(visit($ports[2], $user, 'session_destroy')[0] === 3, 'the session was lost');
    check(visit($ports[0], $user)[0] === 1, 'the session survived logout');
}

/** Six processes change one session, and the lock must keep every change. */
function locking(array $ports): void
{
    ini_set('redis.session.locking_enabled', '1');
    // By default a request gives up after 20 ms and goes on without the lock, on Redis too.
    ini_set('redis.session.lock_retries', '-1');
    foreach ([...$ports, ...$ports] as $port) {
        if (pcntl_fork() === 0) {
            for ($turn = 0; $turn < 20; $turn++) {
                visit($port, 'shared');
            }
            exit;
        }
    }
    while (pcntl_wait($status) > 0);
    [$visits] = visit($ports[0], 'shared');
    check($visits === 121, "121 visits were counted as $visits");
}

function scan(array $ports): void
{
    $keys = array_map(fn ($number) => "key:$number", range(1, 3000));
    connect($ports[0])->mset(array_fill_keys($keys, 'value'));
    [$client, $cursor, $seen] = [connect($ports[1]), null, []];
    for ($pages = 0; ($page = $client->scan($cursor)) !== false; $pages++) {
        check($pages < 3000, 'the scan does not end');
        array_push($seen, ...$page);
    }
    check(!array_diff($keys, $seen), 'the scan missed ' . count(array_diff($keys, $seen)) . ' keys');
}

function symfony(array $ports): void
{
    // Without a namespace clear() flushes the database, and with one it scans.
    foreach (['', 'app'] as $namespace) {
        [$first, $second] = array_map(fn ($port) => new RedisAdapter(connect($port), $namespace), $ports);
        foreach (['old', str_repeat('n', 2_000_000)] as $page) {
            $first->save($first->getItem('page')->set($page));
            check($second->getItem('page')->get() === $page, 'a page of ' . strlen($page) . ' bytes is stale');
        }
        $keys = array_map(fn ($number) => "key$number", range(1, 3000));
        foreach ($first->getItems($keys) as $item) {
            $first->saveDeferred($item->set(1));
        }
        $first->commit();
        $hits = fn ($cache) => count(array_filter([...$cache->getItems($keys)], fn ($item) => $item->isHit()));
        check($hits($second) === 3000, 'items are missing');
        $second->clear();
        check($hits($first) === 0, 'items survived clear()');
    }
    tags(new TagAwareAdapter($first), new TagAwareAdapter($second));
}

function tags($first, $second): void
{
    $first->save($first->getItem('price')->set(10)->tag('prices')) or throw new RuntimeException('save() returned false');
    check($second->getItem('price')->get() === 10, 'the item was not saved');
    $second->invalidateTags(['prices']);
    // Not `$first`, which may remember the tag for a moment.
    check(!$second->getItem('price')->isHit(), 'the item survived invalidateTags()');
}

function symfony_tags(array $ports): void
{
    [$first, $second] = array_map(fn ($port) => new RedisTagAwareAdapter(connect($port)), $ports);
    // The adapter raises no errors, but tells the logger that the framework gives it.
    $first->setLogger(new class extends Psr\Log\AbstractLogger {
        public function log($level, $message, array $context = []): void
        {
            error_log($message);
        }
    });
    tags($first, $second);

    // One script deletes all items of a tag, without declaring them.
    $keys = array_map(fn ($number) => "key$number", range(1, 6000));
    foreach ($first->getItems($keys) as $item) {
        $first->saveDeferred($item->set(1)->tag('many'));
    }
    $first->commit();
    $first->save($first->getItem('other')->set(1)->tag('few'));
    $hits = fn () => count(array_filter([...$second->getItems([...$keys, 'other'])], fn ($item) => $item->isHit()));
    check($hits() === 6001, 'items are missing');
    $first->invalidateTags(['many']);
    check(($left = $hits()) === 1, "invalidateTags() left $left items instead of one");
}

function symfony_lock(array $ports): void
{
    $lock = fn ($port, $name, $ttl = 60) => (new LockFactory(new RedisStore(connect($port))))->createLock($name, $ttl, false);
    // Six processes read and then write a counter, and the lock must keep every change.
    foreach ([...$ports, ...$ports] as $port) {
        if (pcntl_fork() === 0) {
            [$client, $mine] = [connect($port), $lock($port, 'counter')];
            for ($turn = 0; $turn < 20; $turn++) {
                // A blocking acquire() sleeps for 100 ms, so processes would seldom collide.
                while (!$mine->acquire()) {
                    usleep(5000);
                }
                $client->set('count', (int) $client->get('count') + 1);
                $mine->release();
            }
            exit;
        }
    }
    while (pcntl_wait($status) > 0) {
        $status === 0 or throw new RuntimeException('a process failed');
    }
    $count = connect($ports[0])->get('count');
    check($count === '120', "120 turns were counted as $count");

    [$first, $second, $writer] = array_map(fn ($port) => $lock($port, 'shared'), $ports);
    check($first->acquireRead() && $second->acquireRead(), 'readers do not share the lock');
    $first->release();
    check(!$writer->acquire(), 'a writer joined a reader');
    $second->release();
    check($writer->acquire() && !$first->acquireRead(), 'a writer does not have the lock alone');

    [$kept, $abandoned] = [$lock($ports[0], 'kept', 1), $lock($ports[0], 'abandoned', 1)];
    check($kept->acquire() && $abandoned->acquire(), 'a free lock was refused');
    $kept->refresh(60);
    usleep(1_200_000);
    check($kept->isAcquired() && !$lock($ports[1], 'kept')->acquire(), 'a refreshed lock was not kept');
    check($lock($ports[2], 'abandoned')->acquire(), 'a lock outlived its TTL');
}

// Sessions cannot start once there was output.
ob_start();
$argv[1](array_slice($argv, 2));
