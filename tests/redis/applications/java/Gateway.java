// Spring Cloud Gateway's rate limiter, one per node: 300 requests against a burst of 100. Arguments: the ports.

import java.util.Arrays;
import java.util.List;
import org.springframework.cloud.gateway.filter.ratelimit.RedisRateLimiter;
import org.springframework.core.io.ClassPathResource;
import org.springframework.data.redis.connection.lettuce.LettuceConnectionFactory;
import org.springframework.data.redis.core.ReactiveStringRedisTemplate;
import org.springframework.data.redis.core.script.RedisScript;

public class Gateway {
    @SuppressWarnings({"unchecked", "rawtypes"})
    static RedisRateLimiter limiter(String port) {
        var connections = new LettuceConnectionFactory("127.0.0.1", Integer.parseInt(port));
        connections.start();
        RedisScript script = RedisScript.of(new ClassPathResource("META-INF/scripts/request_rate_limiter.lua"), List.class);
        var limiter = new RedisRateLimiter(new ReactiveStringRedisTemplate(connections), script, null);
        // A request costs 100 tokens, so that the bucket does not refill during the test.
        limiter.getConfig().put("shop", new RedisRateLimiter.Config().setReplenishRate(1).setBurstCapacity(10_000).setRequestedTokens(100));
        return limiter;
    }

    public static void main(String[] ports) {
        var limiters = Arrays.stream(ports).map(Gateway::limiter).toList();
        int admitted = 0;
        for (int request = 0; request < 300; request++) {
            admitted += limiters.get(request % ports.length).isAllowed("shop", "alice").block().isAllowed() ? 1 : 0;
        }
        assert admitted == 100 : admitted + " requests were admitted";
        System.exit(0);
    }
}
