//! The admin port of a node: binds it, reads the bearer token, and serves on the control thread.
//!
//! The token file and the access file ([`access_file`]) are reloaded every few seconds, because a
//! Secret can change while the pod runs. An empty token file revokes the token. An unreadable one
//! leaves the last token in force.

use std::future::pending;
use std::path::{Path, PathBuf};
use std::rc::Rc;
use std::sync::Arc;
use std::time::Duration;

use tokio::sync::watch;

use super::access_file;
use super::node::StartError;
use crate::cluster::Control;
use crate::edge::accept::ListenerAdapter;
use crate::edge::access::Access;
use crate::edge::access::failures::Port;
use crate::edge::admin::Admin;
use crate::edge::admin::node::NodeBackend;
use crate::edge::http::server::Server;
use crate::edge::http::stats::HttpStats;
use crate::shared::NodeContext;
use crate::tls;
use crate::world::World;

const TOKEN_MAX_BYTES: u64 = 4_096;
/// Time that responses in flight get to finish when the node stops.
const GRACE: Duration = Duration::from_secs(1);
const TOKEN_RELOAD_INTERVAL: Duration = Duration::from_secs(2);

/// Opens the port, and fails if the address is in use or the token file is unreadable. The returned
/// future must run inside a `LocalSet`. It serves until `stop` turns true, which happens after the
/// client and peer ports have closed.
pub fn bind(
    shared: &Arc<NodeContext>,
    control: &Rc<Control>,
    world: &World,
    stop: watch::Receiver<bool>,
) -> Result<impl Future<Output = ()> + 'static, StartError> {
    let config = &shared.config.admin;
    let address = config.listen.clone();
    let token = config.token_file.as_deref().map(read_token).transpose()?;
    let listener = world
        .net
        .listen(&address, tls::Port::Admin)
        .map_err(|error| StartError::Listen { address, error })?;
    shared.access.authenticator().replace_admin_token(token.as_deref().unwrap_or_default());
    let access = shared.access.for_listener(Port::Admin, &listener.address());
    let backend = Rc::new(NodeBackend::new(shared.clone(), control.clone()));
    let replica = shared.replica.clone();
    let server = Rc::new(Server::new(
        Rc::new(Admin::new(backend, access.clone())),
        Admin::<NodeBackend>::limits(),
        Arc::new(HttpStats::default()),
        Rc::new(move || replica.clock().settled_ms()),
    ));
    let (token, users) = (config.token_file.clone(), shared.config.access.file.clone());
    Ok(async move {
        let reload_token = async {
            match token {
                Some(token) => reload_token_periodically(token, &access).await,
                None => pending().await,
            }
        };
        let reload_users = async {
            match users {
                Some(users) => access_file::reload_periodically(users, access.clone()).await,
                None => pending().await,
            }
        };
        tokio::select! {
            () = server.run(ListenerAdapter(listener), stop, GRACE) => {}
            () = reload_token => {}
            () = reload_users => {}
        }
    })
}

/// Applies changes to the token file as they appear. Never returns.
async fn reload_token_periodically(path: PathBuf, access: &Access) {
    let (mut warned, mut was_empty) = (false, false);
    loop {
        tokio::time::sleep(TOKEN_RELOAD_INTERVAL).await;
        let file = path.clone();
        let read = tokio::task::spawn_blocking(move || read_token(&file)).await;
        let failure = match read {
            Ok(Ok(token)) => {
                if access.authenticator().replace_admin_token(&token) {
                    tracing::info!(path = %path.display(), "the admin token changed");
                }
                if token.is_empty() && !was_empty {
                    tracing::warn!(path = %path.display(), "the admin token file is empty; no admin token is accepted");
                }
                was_empty = token.is_empty();
                None
            }
            Ok(Err(error)) => Some(error.to_string()),
            Err(error) => Some(error.to_string()),
        };
        if let Some(error) = failure.as_ref().filter(|_| !warned) {
            tracing::warn!(%error, "cannot reload the admin token; keeping the previous one");
        }
        warned = failure.is_some();
    }
}

fn read_token(path: &Path) -> Result<String, StartError> {
    let unreadable =
        |reason: String| StartError::Token { path: path.display().to_string(), reason };
    let metadata = std::fs::metadata(path).map_err(|e| unreadable(e.to_string()))?;
    if metadata.len() > TOKEN_MAX_BYTES {
        return Err(unreadable(format!(
            "the file is too large for a token ({} bytes)",
            metadata.len()
        )));
    }
    let text = std::fs::read_to_string(path).map_err(|e| unreadable(e.to_string()))?;
    Ok(text.trim().to_string())
}
