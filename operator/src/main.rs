//! The `kvasir-operator` binary: acquires the leader lease, then runs the controllers.

use std::process::ExitCode;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Instant;

use clap::Parser;
use hyper::header::{HeaderValue, USER_AGENT};
use k8s_openapi::jiff::Timestamp;
use kube::runtime::events::{Recorder, Reporter};
use kube::{Client, Config};
use kvasir_operator::apply::ApplyContext;
use kvasir_operator::lease::Candidate;
use kvasir_operator::metrics::Metrics;
use kvasir_operator::node_admin::{NodeAdmin, TcpTransport};
use kvasir_operator::reconcile::Operator;
use kvasir_operator::render::names;
use kvasir_operator::snapshot::OperatorEnv;
use kvasir_operator::{controller, server};
use rand::TryRng;
use rand::rngs::SysRng;
use tokio::signal::unix::{SignalKind, signal};
use tracing_subscriber::EnvFilter;

/// Kubernetes operator for Kvasir clusters and their backups.
#[derive(Debug, Parser)]
#[command(
    name = "kvasir-operator",
    version,
    after_help = "\
Runs in a pod with a service account, or elsewhere with a KUBECONFIG. Manages the KVClusters in its
own namespace, or in all namespaces with --all-namespaces, which requires a ClusterRole.

Exit codes: 0 stopped by a signal, 1 error or lease lost, 2 usage."
)]
struct Arguments {
    /// Manage clusters in all namespaces
    #[arg(long, env = "KVASIR_OPERATOR_ALL_NAMESPACES")]
    all_namespaces: bool,
    /// Namespace to manage and to hold the lease in; defaults to the pod's namespace
    #[arg(long, env = "POD_NAMESPACE")]
    namespace: Option<String>,
    /// Unique name of this process for leader election
    #[arg(long, env = "POD_NAME", default_value_t = format!("pid-{}", std::process::id()))]
    identity: String,
    /// Name of the Lease used for leader election
    #[arg(long, env = "KVASIR_OPERATOR_LEASE", default_value = "kvasir-operator")]
    lease: String,
    /// Listen address for health probes and metrics
    #[arg(long, env = "KVASIR_OPERATOR_LISTEN", default_value = "[::]:8080")]
    listen: String,
    /// Log filter, such as info or info,kvasir_operator=debug
    #[arg(long, env = "KVASIR_OPERATOR_LOG", default_value = "info")]
    log: String,
}

fn main() -> ExitCode {
    let arguments = Arguments::parse();
    let filter = match EnvFilter::try_new(&arguments.log) {
        Ok(filter) => filter,
        Err(error) => {
            eprintln!("--log: {error}. try: info, or info,kvasir_operator=debug");
            return ExitCode::from(2);
        }
    };
    let subscriber = tracing_subscriber::fmt().json().with_span_list(false);
    subscriber.with_env_filter(filter).with_writer(std::io::stderr).init();
    // The operator mostly waits for the network, so one thread is enough and uses the least memory.
    let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build();
    let result = runtime
        .map_err(|error| format!("cannot start the async runtime: {error}"))
        .and_then(|runtime| runtime.block_on(run(arguments)));
    match result {
        Ok(code) => code,
        Err(error) => {
            tracing::error!(error, "the operator cannot run");
            ExitCode::FAILURE
        }
    }
}

async fn run(arguments: Arguments) -> Result<ExitCode, String> {
    let client = client().await.map_err(|error| {
        format!(
            "cannot configure the Kubernetes client: {error}. Run in a pod with a service \
             account, or set KUBECONFIG"
        )
    })?;
    let own_namespace =
        arguments.namespace.clone().unwrap_or_else(|| client.default_namespace().to_owned());
    let metrics = Arc::new(Metrics::new().map_err(|error| error.to_string())?);
    let api_reached = Arc::new(AtomicBool::new(false));
    let health = server::Health { api_reached: api_reached.clone(), metrics: metrics.clone() };
    let listener = server::listen(&arguments.listen).await.map_err(|error| {
        format!(
            "cannot listen on {}: {error}. Choose another address with --listen",
            arguments.listen
        )
    })?;
    tokio::spawn(server::serve(listener, health));
    let mut terminate = signal(SignalKind::terminate()).map_err(|error| error.to_string())?;
    let mut interrupt = signal(SignalKind::interrupt()).map_err(|error| error.to_string())?;

    let version = client.apiserver_version().await;
    let version = version.map_err(|error| format!("cannot reach the API server: {error}"))?;
    api_reached.store(true, Ordering::Relaxed);
    tracing::info!(kubernetes = version.git_version, namespace = own_namespace, "started");
    let lease =
        Candidate::new(client.clone(), &own_namespace, &arguments.lease, &arguments.identity);
    tokio::select! {
        () = lease.acquire() => {}
        _ = terminate.recv() => return Ok(ExitCode::SUCCESS),
        _ = interrupt.recv() => return Ok(ExitCode::SUCCESS),
    }
    metrics.set_leader(true);

    let namespace = (!arguments.all_namespaces).then(|| own_namespace.clone());
    let operator = operator(&client, &lease, &own_namespace, arguments.identity.clone(), metrics);
    let (stop, stopped) = tokio::sync::oneshot::channel::<()>();
    let controllers = controller::run(operator, namespace, async { drop(stopped.await) });
    tokio::pin!(controllers);
    let signalled = tokio::select! {
        () = lease.renew_until_lost() => false,
        () = &mut controllers => false,
        _ = terminate.recv() => true,
        _ = interrupt.recv() => true,
    };
    if !signalled {
        // Exit without finishing work in progress. The next leader resumes from the observed state.
        return Ok(ExitCode::FAILURE);
    }
    drop(stop);
    tokio::select! {
        () = controllers => {}
        () = lease.renew_until_lost() => {}
    }
    lease.release().await;
    tracing::info!("stopped");
    Ok(ExitCode::SUCCESS)
}

/// Creates a client that identifies itself in the API server's audit log.
///
/// Automatic retries are off, because an eviction blocked by the disruption budget would be retried
/// for minutes on stale information about the pod. The next reconcile pass decides again instead.
async fn client() -> Result<Client, Box<dyn std::error::Error>> {
    let mut config = Config::infer().await?;
    let user_agent = concat!("kvasir-operator/", env!("CARGO_PKG_VERSION"));
    config.default_retry = false;
    config.headers.push((USER_AGENT, HeaderValue::from_static(user_agent)));
    Ok(Client::try_from(config)?)
}

fn operator(
    client: &Client,
    lease: &Candidate,
    namespace: &str,
    identity: String,
    metrics: Arc<Metrics>,
) -> Operator {
    let lease_deadline = lease.deadline();
    let reporter = Reporter { controller: names::MANAGER.to_owned(), instance: Some(identity) };
    Operator {
        apply_context: ApplyContext {
            client: client.clone(),
            nodes: NodeAdmin::new(Arc::new(TcpTransport), names::ADMIN),
            generate_token: Arc::new(generate_token),
        },
        env: OperatorEnv { operator_namespace: namespace.to_owned() },
        clock: Arc::new(Timestamp::now),
        may_write: Arc::new(move || lease_deadline.is_valid_at(Instant::now())),
        recorder: Some(Recorder::new(client.clone(), reporter)),
        metrics,
    }
}

/// 256 random bits in hexadecimal.
fn generate_token() -> Result<String, String> {
    let mut bytes = [0; 32];
    SysRng
        .try_fill_bytes(&mut bytes)
        .map_err(|error| format!("cannot get random bytes: {error}"))?;
    Ok(hex::encode(bytes))
}
