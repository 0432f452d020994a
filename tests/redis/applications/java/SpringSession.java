// Spring Session's default repository, one per node: a session is saved, gets a new id at login, and ends. Arguments: the ports.

import java.util.Arrays;
import java.util.List;
import org.springframework.data.redis.connection.lettuce.LettuceConnectionFactory;
import org.springframework.data.redis.core.RedisTemplate;
import org.springframework.data.redis.serializer.RedisSerializer;
import org.springframework.session.Session;
import org.springframework.session.SessionRepository;
import org.springframework.session.data.redis.RedisSessionRepository;

public class SpringSession {
    static RedisTemplate<String, Object> connect(String port) {
        var connections = new LettuceConnectionFactory("127.0.0.1", Integer.parseInt(port));
        connections.start();
        var template = new RedisTemplate<String, Object>();
        template.setConnectionFactory(connections);
        template.setKeySerializer(RedisSerializer.string());
        template.setHashKeySerializer(RedisSerializer.string());
        template.afterPropertiesSet();
        return template;
    }

    static <S extends Session> void use(List<? extends SessionRepository<S>> nodes, RedisTemplate<String, Object> redis) {
        S guest = nodes.get(0).createSession();
        guest.setAttribute("cart", "tea");
        nodes.get(0).save(guest);

        S user = nodes.get(1).findById(guest.getId());
        String id = user.changeSessionId();
        user.setAttribute("name", "alice");
        nodes.get(1).save(user);

        S found = nodes.get(2).findById(id);
        assert found != null && "tea".equals(found.getAttribute("cart")) && "alice".equals(found.getAttribute("name"));
        assert nodes.get(2).findById(guest.getId()) == null : "the old id is still valid";
        long ttl = redis.getExpire("spring:session:sessions:" + id);
        assert ttl > 1700 && ttl <= 1801 : "a session of 30 minutes has the TTL " + ttl;

        nodes.get(2).deleteById(id);
        assert nodes.get(0).findById(id) == null : "the session survived logout";
    }

    public static void main(String[] ports) {
        var templates = Arrays.stream(ports).map(SpringSession::connect).toList();
        use(templates.stream().map(RedisSessionRepository::new).toList(), templates.get(0));
        System.exit(0);
    }
}
