// Redisson's lock, map cache and rate limiter, with one client per node. Arguments: a scenario, the ports.

import static java.util.concurrent.TimeUnit.SECONDS;

import java.time.Duration;
import java.util.Arrays;
import java.util.List;
import java.util.Set;
import java.util.concurrent.Callable;
import java.util.concurrent.Executors;
import java.util.concurrent.LinkedBlockingQueue;
import java.util.concurrent.atomic.AtomicInteger;
import java.util.stream.IntStream;
import org.redisson.Redisson;
import org.redisson.api.RMapCache;
import org.redisson.api.RateType;
import org.redisson.api.RedissonClient;
import org.redisson.api.map.event.EntryCreatedListener;
import org.redisson.config.Config;

public class RedissonObjects {
    interface Turn {
        boolean take(RedissonClient node) throws Exception;
    }

    static RedissonClient connect(String port) {
        var config = new Config();
        config.useSingleServer().setAddress("redis://127.0.0.1:" + port);
        return Redisson.create(config);
    }

    /** Takes the turns on six threads, and returns how many of them returned true. */
    static int concurrently(List<RedissonClient> nodes, int turns, Turn turn) throws Exception {
        var calls = IntStream.range(0, turns).<Callable<Boolean>>mapToObj(index -> () -> turn.take(nodes.get(index % nodes.size())));
        int count = 0;
        for (var result : Executors.newFixedThreadPool(6).invokeAll(calls.toList())) {
            count += result.get() ? 1 : 0;
        }
        return count;
    }

    static void lock(List<RedissonClient> nodes) throws Exception {
        var first = nodes.get(0).getLock("job");
        first.lock();
        assert !nodes.get(1).getLock("job").tryLock() : "the lock has two holders";
        first.unlock();

        // A waiter is woken by a message that the releasing script publishes. Without it, it would wait for the TTL of 30 s.
        var holders = new AtomicInteger();
        int taken = concurrently(nodes, 90, node -> {
            var lock = node.getLock("job");
            if (!lock.tryLock(20, SECONDS)) {
                return false;
            }
            assert holders.incrementAndGet() == 1 : "the lock has two holders";
            Thread.sleep(5);
            holders.decrementAndGet();
            lock.unlock();
            return true;
        });
        assert taken == 90 : "the lock was taken in " + taken + " of 90 turns";
    }

    static void mapCache(List<RedissonClient> nodes) throws Exception {
        RMapCache<String, Integer> first = nodes.get(0).getMapCache("prices"), second = nodes.get(1).getMapCache("prices");
        var created = new LinkedBlockingQueue<String>();
        second.addListener((EntryCreatedListener<String, Integer>) event -> created.add(event.getKey()));
        first.put("kept", 1, 600, SECONDS);
        assert "kept".equals(created.poll(20, SECONDS)) : "the listener missed a new entry";
        first.put("brief", 2, 2, SECONDS);
        assert Integer.valueOf(2).equals(second.get("brief")) : "an entry is missing";
        Thread.sleep(2100);
        assert second.get("brief") == null && second.readAllKeySet().equals(Set.of("kept")) : "an entry outlived its TTL";

        int winners = concurrently(nodes, 30, node -> node.getMapCache("prices").putIfAbsent("once", 1, 600, SECONDS) == null);
        assert winners == 1 : winners + " calls of putIfAbsent won";

        RMapCache<Integer, Integer> bounded = nodes.get(2).getMapCache("recent");
        bounded.setMaxSize(3);
        for (int key = 0; key < 10; key++) {
            bounded.put(key, key);
            Thread.sleep(2);
        }
        var kept = nodes.get(0).getMapCache("recent").readAllKeySet();
        assert kept.equals(Set.of(7, 8, 9)) : "a map of the three latest entries has " + kept;
    }

    static void rateLimiter(List<RedissonClient> nodes) throws Exception {
        nodes.get(0).getRateLimiter("hourly").trySetRate(RateType.OVERALL, 100, Duration.ofHours(1));
        int admitted = concurrently(nodes, 300, node -> node.getRateLimiter("hourly").tryAcquire());
        assert admitted == 100 : "a limit of 100 admitted " + admitted;

        nodes.get(0).getRateLimiter("brief").trySetRate(RateType.OVERALL, 5, Duration.ofSeconds(2));
        assert nodes.get(1).getRateLimiter("brief").tryAcquire(5) && !nodes.get(2).getRateLimiter("brief").tryAcquire();
        Thread.sleep(2100);
        assert nodes.get(2).getRateLimiter("brief").availablePermits() == 5 : "the permits did not return";
    }

    public static void main(String[] arguments) throws Exception {
        // Redisson's threads would keep the process alive.
        Thread.currentThread().setUncaughtExceptionHandler((_, error) -> {
            error.printStackTrace();
            System.exit(1);
        });
        var nodes = Arrays.stream(arguments).skip(1).map(RedissonObjects::connect).toList();
        switch (arguments[0]) {
            case "lock" -> lock(nodes);
            case "map-cache" -> mapCache(nodes);
            case "rate-limiter" -> rateLimiter(nodes);
            default -> throw new IllegalArgumentException(arguments[0]);
        }
        System.exit(0);
    }
}
