//! Tests redis-rs against the nodes of `kvasir dev`, whose ports are the arguments. See
//! tests/redis/clients.py.

use std::collections::BTreeMap;
use std::io::Read;

use redis::{Commands, Connection, RedisResult};

fn connect(port: &str, protocol: u8) -> RedisResult<Connection> {
    redis::Client::open(format!("redis://127.0.0.1:{port}/?protocol={protocol}"))?.get_connection()
}

fn try_all(client: &mut Connection, name: &str) -> RedisResult<()> {
    let greeting = format!("{name}:greeting");
    let _: () = client.set_ex(&greeting, "hello", 1000)?;
    assert_eq!(client.get::<_, String>(&greeting)?, "hello");
    let life: i64 = client.ttl(&greeting)?;
    assert!((991..=1000).contains(&life), "{life} s");

    let pairs: BTreeMap<String, String> = (0..500)
        .map(|number| format!("{name}:key:{number}"))
        .map(|key| (key.clone(), format!("of {key}")))
        .collect();
    let mut pipeline = redis::pipe();
    for (key, value) in &pairs {
        pipeline.set(key, value);
    }
    assert_eq!(pipeline.query::<Vec<String>>(client)?, vec!["OK"; pairs.len()]);
    let found: RedisResult<Vec<String>> = client.scan_match(format!("{name}:key:*"))?.collect();
    let mut stored = BTreeMap::new();
    for key in found? {
        let value = client.get(&key)?;
        stored.insert(key, value);
    }
    assert_eq!(stored, pairs);

    let together = format!("{name}:together");
    let mut transaction = redis::pipe();
    transaction.atomic().set(&together, "a").append(&together, "b").expire(&together, 1000);
    let answers: (String, i64, i64, String) = transaction.get(&together).query(client)?;
    assert_eq!(answers, ("OK".into(), 2, 1, "ab".into()));

    let refusal = client.pfadd::<_, _, i64>("visitors", "a").expect_err("PFADD is unsupported");
    let text = refusal.to_string();
    assert!(text.contains("PFADD") && text.contains("not supported"), "{text}");
    assert_eq!(client.ping::<String>()?, "PONG");
    Ok(())
}

fn main() -> RedisResult<()> {
    let ports: Vec<String> = std::env::args().skip(1).collect();
    let mut clients = Vec::new();
    for protocol in [2, 3] {
        let mut client = connect(&ports[ports.len() - 1], protocol)?;
        try_all(&mut client, &format!("redis-rs:{protocol}"))?;
        clients.push((protocol, client));
    }
    println!("ready");
    std::io::stdin().read_to_end(&mut Vec::new())?;
    for (protocol, mut client) in clients {
        let greeting = format!("redis-rs:{protocol}:greeting");
        let gone = client.get::<_, String>(&greeting).expect_err("the node was killed");
        assert!(gone.is_connection_dropped(), "{gone}");
        let mut other = connect(&ports[0], protocol)?;
        assert_eq!(other.get::<_, String>(&greeting)?, "hello");
        try_all(&mut other, &format!("redis-rs:{protocol}:on"))?;
    }
    Ok(())
}
