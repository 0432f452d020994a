//! An application with only the connection Secret keeps working while a pod is cut off from its
//! peers. If all are cut off from each other, the Service keeps an endpoint.

use std::time::Duration;

use kvasir_tests::kube::{
    CutOffPod, Kvc, LoadPod, Scenario, install_operator, uninstall_operator, wait_until,
};

const TIMEOUT: Duration = Duration::from_secs(180);

fn wait_for_out_of_service(kvc: &Kvc<'_>, is_expected: impl Fn(&[String]) -> bool) {
    wait_until("the right pods are ready", Duration::from_secs(60), || {
        let unready = kvc.out_of_service();
        if is_expected(&unready) { Ok(()) } else { Err(format!("{unready:?}")) }
    });
}

#[test]
#[ignore = "needs a Kubernetes: tests/run kube"]
fn application_outlasts_a_pod_that_is_cut_off() {
    let scenario = Scenario::new("kvasir-cut-off");
    install_operator(&scenario, &[]);
    let kvc = Kvc::apply(&scenario, &Kvc::locked_manifest("ring"));
    kvc.wait_ready(TIMEOUT);
    // This client has no failover: it relies on the node to close its connections.
    let load = LoadPod::connect(&scenario, "ring-app", 200, &["--ok-percent=50"]);
    let (uids, pods) = (kvc.pod_uids(), Vec::from_iter(kvc.pods().into_values()));

    let first = std::thread::scope(|scope| {
        let counting = scope.spawn(|| scenario.exec("load", &["/kvasir-load", "count", "40"]));
        std::thread::sleep(Duration::from_secs(8));
        let cut = CutOffPod::new(&pods[0], &pods[1..]);
        wait_for_out_of_service(&kvc, |unready| unready == ["ring-default-0"]);
        let output = counting.join().expect("kubectl ends");
        assert!(output.ok, "{output:?}");
        println!("the longest pause of the client library, in seconds: {}", output.out);
        cut
    });
    let failed = load.failed();
    load.wait_for_progress(500);
    load.assert_no_failure_since(failed, "a plain HTTP client has stayed on the pod");
    drop(first);
    wait_for_out_of_service(&kvc, <[String]>::is_empty);
    kvc.wait_ready(TIMEOUT);
    load.check_history();

    let all = [0, 1].map(|at| CutOffPod::new(&pods[at], &pods[at + 1..]));
    // Long enough for every node to have given up on its peers.
    std::thread::sleep(Duration::from_secs(25));
    wait_for_out_of_service(&kvc, |unready| unready.len() < pods.len());
    drop(all);
    wait_for_out_of_service(&kvc, <[String]>::is_empty);
    kvc.wait_ready(TIMEOUT);
    assert_eq!(kvc.pod_uids(), uids, "no node restarted");
    scenario.kubectl(&["delete", "kvc", "ring", "--timeout=120s"]);
    uninstall_operator(&scenario);
    scenario.remove();
}
