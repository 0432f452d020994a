//! A script must end on a cold cache, also among rivals for its keys. Each case also fails without
//! the rule that it needs.

use kvasir_journal::planted::{Bug, plant};

use super::queues::{ADD, lines, request};
use super::world::{NODES, World};

fn script(source: &str, values: &[&str]) -> kvasir_commands::RequestBuilder {
    request(vec![[&["eval", source, "0"], values].concat().into_iter().map(String::from).collect()])
}

/// Runs a case in a world whose leader keeps only what it must.
fn run<T>(bug: Option<Bug>, case: impl Fn(&mut World) -> Result<T, String>) -> Result<T, String> {
    plant(bug);
    let mut world = World::scripted(None);
    for node in 0..NODES {
        world.nodes[node].cache_bytes = 0;
        world.crash(node, 0);
    }
    world.run_until(1_000);
    let result = case(&mut world);
    plant(None);
    result
}

/// Sends scripts, while rivals change `ids` every millisecond. Returns the numbers in their replies.
fn among_rivals(world: &mut World, source: &str, count: usize) -> Result<Vec<u64>, String> {
    let clients =
        Vec::from_iter((0..count).map(|at| world.send_request(at % NODES, script(source, &[]))));
    let mut rivals = Vec::new();
    while clients.iter().any(|client| world.queues().sent[*client].end.is_none()) {
        rivals.push(world.send_request(rivals.len() % NODES, request(lines("incr ids"))));
        world.run_until(world.now_ms + 1);
    }
    rivals.into_iter().try_for_each(|rival| world.wait_for_reply(rival).map(drop))?;
    clients.into_iter().map(|client| Ok(world.wait_for_reply(client)?[0])).collect()
}

#[test]
fn thousand_new_jobs_share_their_rounds_of_loads() {
    let case = |world: &mut World| {
        let since_ms = world.now_ms;
        let clients = Vec::from_iter(
            (0..1_000).map(|at| world.send_request(at % NODES, script(ADD, &["0", "1"]))),
        );
        let ids = clients.into_iter().map(|client| Ok(world.wait_for_reply(client)?[0]));
        let mut ids = ids.collect::<Result<Vec<_>, String>>()?;
        ids.sort_unstable();
        assert!(ids.into_iter().eq(1..=1_000));
        Some(world.now_ms - since_ms).filter(|ms| *ms < 150).ok_or("slow".to_string())
    };
    run(None, case).unwrap();
    run(Some(Bug::NoRehearsal), case).unwrap_err();
}

#[test]
fn script_ends_although_rivals_keep_changing_which_key_it_needs() {
    let source = "local id = redis.call('get', 'ids') or 0
        local other = redis.call('incr', 'a:' .. id)
        return redis.call('incr', 'b:' .. id .. ':' .. other)";
    let case = |world: &mut World| among_rivals(world, source, 10);
    assert_eq!(run(None, case), Ok(vec![1; 10]));
    run(Some(Bug::NoHolding), case).unwrap_err();
}

#[test]
fn script_ends_although_it_names_its_key_by_the_time() {
    let source = "return redis.call('incr', table.concat(redis.call('time'), ':'))";
    let case = |world: &mut World| among_rivals(world, source, 5);
    assert_eq!(run(None, case), Ok(vec![1; 5]));
    run(Some(Bug::NoHolding), case).unwrap_err();
}

#[test]
fn script_follows_a_chain_of_cold_keys_and_drains_a_cold_list() {
    let write = "for at = 1, 40 do redis.call('set', 'link:' .. at, at + 1) end
        for at = 1, 600 do redis.call('rpush', 'list', at) end";
    let read = "local at, sum = 1, 0
        while redis.call('exists', 'link:' .. at) == 1 do at = redis.call('get', 'link:' .. at) end
        while redis.call('llen', 'list') > 0 do sum = sum + (redis.call('lpop', 'list') or 0) end
        return {tonumber(at), sum}";
    let case = |world: &mut World| {
        world.ask(script(write, &[]))?;
        world.run_until(world.now_ms + 2_000);
        world.ask(script(read, &[]))
    };
    assert_eq!(run(None, case), Ok(vec![41, 600 * 601 / 2]));
    run(Some(Bug::EvictWanted), case).unwrap_err();
}
