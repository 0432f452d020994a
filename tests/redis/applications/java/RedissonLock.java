// Redisson's lock passes from a client on one node to one on another. Arguments: the ports.

import org.redisson.Redisson;
import org.redisson.api.RLock;
import org.redisson.config.Config;

public class RedissonLock {
    static RLock lock(String port) {
        var config = new Config();
        config.useSingleServer().setAddress("redis://127.0.0.1:" + port);
        return Redisson.create(config).getLock("job");
    }

    public static void main(String[] ports) {
        // Redisson's threads would keep the process alive.
        Thread.currentThread().setUncaughtExceptionHandler((thread, error) -> {
            error.printStackTrace();
            System.exit(1);
        });
        RLock first = lock(ports[0]), second = lock(ports[1]);
        first.lock();
        assert !second.tryLock() : "the lock has two holders";
        first.unlock();
        assert second.tryLock() : "the lock was not released";
        System.exit(0);
    }
}
