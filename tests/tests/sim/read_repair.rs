//! A read finds a stale replica, and the repair write to it is lost. The read then turns to the
//! owners that it had not queried, instead of waiting for its deadline.

use std::time::Duration;

use hyper::Method;
use kvasir_tests::load::http::HttpRequest;
use kvasir_tests::sim::{Sim, run};
use tokio::time::Instant;

const KEYS: usize = 16;

#[test]
fn unresponsive_replica_does_not_stall_read_repair() {
    run(async {
        let sim = Sim::formed(31, 3, 3, &[]).await;
        let server = sim.servers()[0].clone();
        let client = sim.client(Duration::from_secs(30));
        // Host 2 replies to reads, but no frame from host 0 that carries a value reaches it.
        sim.network_faults.limit_frame_size(0, 2, 4 << 10);
        for key in 0..KEYS {
            let mut put = HttpRequest::new(Method::PUT, format!("/v1/kv/b/{key}?w=quorum"));
            put.body = vec![key as u8; 16 << 10].into();
            let response = client.send(&server, put).await.expect("a response");
            assert_eq!(response.status, 204, "{}", response.text());
        }
        let mut helped = 0;
        for key in 0..KEYS {
            let start = Instant::now();
            let get = HttpRequest::new(Method::GET, format!("/v1/kv/b/{key}?r=quorum&timeout=20s"));
            let response = client.send(&server, get).await.expect("a response");
            let elapsed = start.elapsed();
            assert_eq!(response.status, 200, "{key} after {elapsed:?}: {}", response.text());
            assert_eq!(response.body.len(), 16 << 10);
            assert!(elapsed < Duration::from_secs(1), "{key} took {elapsed:?}");
            helped += usize::from(elapsed >= Duration::from_millis(150));
        }
        assert!(helped > 0, "no read met the silent replica");
        println!("{helped} of {KEYS} reads were completed by an owner that they had not asked");
    });
}
