<?php
// The application of ../jobs.py for Laravel's queue, with phpredis. Argument: `push` or `work`.

use Illuminate\Container\Container;
use Illuminate\Contracts\Debug\ExceptionHandler;
use Illuminate\Contracts\Events\Dispatcher as DispatcherContract;
use Illuminate\Events\Dispatcher;
use Illuminate\Queue\Capsule\Manager;
use Illuminate\Queue\Worker;
use Illuminate\Queue\WorkerOptions;
use Illuminate\Redis\RedisManager;

require 'Illuminate/Events/autoload.php';
require 'Illuminate/Queue/autoload.php';

class Recorded
{
    public function fire($job, int $number): void
    {
        file_put_contents(getenv('JOB_LOG'), "$number\n", FILE_APPEND);
        if ($number % 20 === 0 && $job->attempts() === 1) {
            throw new RuntimeException('planned failure');
        }
        $job->delete();
    }
}

class Reporter implements ExceptionHandler
{
    public function report(Throwable $error): void
    {
        error_log($error->getMessage());
    }

    public function shouldReport(Throwable $error): bool
    {
        return true;
    }

    public function render($request, Throwable $error): never
    {
        throw $error;
    }

    public function renderForConsole($output, Throwable $error): never
    {
        throw $error;
    }
}

$container = new Container();
$container->instance(DispatcherContract::class, $events = new Dispatcher($container));
$container->instance('redis', new RedisManager($container, 'phpredis', ['default' => ['url' => getenv('REDIS_URL')]]));
$queues = new Manager($container);
$queues->addConnection(['driver' => 'redis', 'connection' => 'default', 'queue' => 'default', 'block_for' => 1]);

if ($argv[1] === 'push') {
    $queue = $queues->getConnection();
    foreach (array_map(intval(...), file(getenv('JOB_NUMBERS'))) as $number) {
        $number % 10 === 5 ? $queue->later(2, Recorded::class, $number) : $queue->push(Recorded::class, $number);
    }
    exit;
}
// A worker runs one job at a time.
for ($forks = 0; $forks < 4 && pcntl_fork() > 0; $forks++);
$worker = new Worker($queues->getQueueManager(), $events, new Reporter(), fn () => false);
exit($worker->daemon('default', 'default', new WorkerOptions(backoff: 1, sleep: 0, maxTries: 2)));
