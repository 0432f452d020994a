// Lettuce against the nodes of `kvasir dev`: see tests/redis/clients.py. Arguments: their ports.

import io.lettuce.core.ClientOptions;
import io.lettuce.core.KeyScanArgs;
import io.lettuce.core.LettuceFutures;
import io.lettuce.core.RedisClient;
import io.lettuce.core.RedisCommandExecutionException;
import io.lettuce.core.RedisException;
import io.lettuce.core.RedisFuture;
import io.lettuce.core.RedisURI;
import io.lettuce.core.ScanIterator;
import io.lettuce.core.SetArgs;
import io.lettuce.core.api.StatefulRedisConnection;
import io.lettuce.core.protocol.ProtocolVersion;
import java.time.Duration;
import java.util.HashMap;
import java.util.HashSet;
import java.util.List;
import java.util.Map;
import java.util.Set;

class Lettuce {
    // Left to itself, a connection tries one address again for ever, and commands wait for that.
    static StatefulRedisConnection<String, String> connect(String port, ProtocolVersion protocol) {
        var client = RedisClient.create(RedisURI.create("127.0.0.1", Integer.parseInt(port)));
        client.setOptions(ClientOptions.builder().protocolVersion(protocol).autoReconnect(false).build());
        return client.connect();
    }

    static void check(boolean fits, Object found) {
        if (!fits) throw new AssertionError(found);
    }

    static void use(StatefulRedisConnection<String, String> connection, String name) {
        var client = connection.sync();
        client.set(name + ":greeting", "hello", SetArgs.Builder.ex(1000));
        check(client.get(name + ":greeting").equals("hello"), "GET");
        long life = client.ttl(name + ":greeting");
        check(life > 990 && life <= 1000, life);

        Map<String, RedisFuture<String>> answers = new HashMap<>();
        for (int number = 0; number < 500; number++) {
            String key = name + ":key:" + number;
            answers.put(key, connection.async().set(key, "of " + key));
        }
        check(LettuceFutures.awaitAll(Duration.ofSeconds(30), answers.values().toArray(new RedisFuture<?>[0])), "SET");
        Set<String> found = new HashSet<>();
        ScanIterator.scan(client, KeyScanArgs.Builder.matches(name + ":key:*")).forEachRemaining(found::add);
        check(found.equals(answers.keySet()), found);
        for (String key : found) check(client.get(key).equals("of " + key), key);

        String together = name + ":together";
        client.multi();
        client.set(together, "a");
        client.append(together, "b");
        client.expire(together, 1000);
        client.get(together);
        List<Object> done = client.exec().stream().toList();
        check(done.equals(List.of("OK", 2L, true, "ab")), done);

        try {
            client.pfadd("visitors", "a");
            throw new AssertionError("PFADD was not refused");
        } catch (RedisCommandExecutionException refusal) {
            check(refusal.getMessage().matches(".*PFADD.*not supported.*"), refusal);
        }
        check(client.ping().equals("PONG"), "PING");
    }

    public static void main(String[] ports) throws Exception {
        Map<ProtocolVersion, StatefulRedisConnection<String, String>> clients = new HashMap<>();
        for (var protocol : ProtocolVersion.values()) {
            clients.put(protocol, connect(ports[ports.length - 1], protocol));
            use(clients.get(protocol), "lettuce:" + protocol);
        }
        System.out.println("ready");
        System.in.readAllBytes();
        for (var protocol : clients.keySet()) {
            String greeting = "lettuce:" + protocol + ":greeting";
            try {
                clients.get(protocol).sync().get(greeting);
                throw new AssertionError("the killed node answered");
            } catch (RedisException gone) {
                // The next address.
            }
            var other = connect(ports[0], protocol);
            check(other.sync().get(greeting).equals("hello"), "GET");
            use(other, "lettuce:" + protocol + ":on");
        }
        System.exit(0);
    }
}
