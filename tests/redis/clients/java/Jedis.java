// Jedis against the nodes of `kvasir dev`: see tests/redis/clients.py. Arguments: their ports.

import java.util.HashMap;
import java.util.HashSet;
import java.util.List;
import java.util.Map;
import java.util.Set;
import redis.clients.jedis.DefaultJedisClientConfig;
import redis.clients.jedis.RedisClient;
import redis.clients.jedis.RedisProtocol;
import redis.clients.jedis.exceptions.JedisConnectionException;
import redis.clients.jedis.exceptions.JedisDataException;
import redis.clients.jedis.params.SetParams;

class Jedis {
    static RedisClient connect(String port, RedisProtocol protocol) {
        var config = DefaultJedisClientConfig.builder().protocol(protocol).build();
        return RedisClient.builder().hostAndPort("127.0.0.1", Integer.parseInt(port)).clientConfig(config).build();
    }

    static void check(boolean fits, Object found) {
        if (!fits) throw new AssertionError(found);
    }

    static void use(RedisClient client, String name) {
        client.set(name + ":greeting", "hello", SetParams.setParams().ex(1000));
        check(client.get(name + ":greeting").equals("hello"), "GET");
        long life = client.ttl(name + ":greeting");
        check(life > 990 && life <= 1000, life);

        Set<String> keys = new HashSet<>();
        try (var pipeline = client.pipelined()) {
            for (int number = 0; number < 500; number++) {
                String key = name + ":key:" + number;
                keys.add(key);
                pipeline.set(key, "of " + key);
            }
            for (Object answer : pipeline.syncAndReturnAll()) check("OK".equals(answer), answer);
        }
        Set<String> found = new HashSet<>();
        var all = client.scanIteration(100, name + ":key:*");
        while (!all.isIterationCompleted()) found.addAll(all.nextBatch().getResult());
        check(found.equals(keys), found);
        for (String key : keys) check(client.get(key).equals("of " + key), key);

        String together = name + ":together";
        try (var transaction = client.multi()) {
            transaction.set(together, "a");
            transaction.append(together, "b");
            transaction.expire(together, 1000);
            transaction.get(together);
            List<Object> answers = transaction.exec();
            check(answers.equals(List.of("OK", 2L, 1L, "ab")), answers);
        }

        try {
            client.pfadd("visitors", "a");
            throw new AssertionError("PFADD was not refused");
        } catch (JedisDataException refusal) {
            check(refusal.getMessage().matches(".*PFADD.*not supported.*"), refusal);
        }
        check(client.ping().equals("PONG"), "PING");
    }

    public static void main(String[] ports) throws Exception {
        Map<RedisProtocol, RedisClient> clients = new HashMap<>();
        for (RedisProtocol protocol : RedisProtocol.values()) {
            clients.put(protocol, connect(ports[ports.length - 1], protocol));
            use(clients.get(protocol), "jedis:" + protocol);
        }
        System.out.println("ready");
        System.in.readAllBytes();
        for (var protocol : clients.keySet()) {
            String greeting = "jedis:" + protocol + ":greeting";
            try (var client = clients.get(protocol)) {
                client.get(greeting);
                throw new AssertionError("the killed node answered");
            } catch (JedisConnectionException gone) {
                // The next address.
            }
            try (var client = connect(ports[0], protocol)) {
                check(client.get(greeting).equals("hello"), "GET");
                use(client, "jedis:" + protocol + ":on");
            }
        }
    }
}
