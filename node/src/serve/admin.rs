//! The admin port of a node: binds it, reads the bearer token, and serves on the control thread.
//!
//! The token file is read again every few seconds, since a Secret changes under the running pod; so is the access file
//! ([`access_file`]). An empty file revokes the token. One that cannot be read leaves the last token in force.

use std::future::pending;
use std::path::{Path, PathBuf};
use std::rc::Rc;
use std::sync::Arc;
use std::time::Duration;

use tokio::sync::watch;

use super::access_file;
use super::node::StartError;
use crate::cluster::Control;
use crate::edge::accept::Accepting;
use crate::edge::access::Access;
use crate::edge::access::failures::Port;
use crate::edge::admin::Admin;
use crate::edge::admin::node::Backend;
use crate::edge::http::server::Server;
use crate::edge::http::stats::HttpStats;
use crate::shared::Shared;
use crate::tls;
use crate::world::World;

/// Longest token file that is read, in bytes.
const TOKEN_MAX_BYTES: u64 = 4_096;
/// How long answers under way may take when the node stops.
const GRACE: Duration = Duration::from_secs(1);
/// How often the token file is read again.
const TOKEN_EVERY: Duration = Duration::from_secs(2);

/// Opens the port. The future serves until `stop` turns true, which is after clients and peers are
/// served no longer; it must run inside a `LocalSet`.
///
/// # Errors
/// The address is taken, or the token file is unreadable.
pub fn bind(
    shared: &Arc<Shared>,
    control: &Rc<Control>,
    world: &World,
    stop: watch::Receiver<bool>,
) -> Result<impl Future<Output = ()> + 'static, StartError> {
    let config = &shared.config.admin;
    let address = config.listen.clone();
    let token = config.token_file.as_deref().map(token).transpose()?;
    let listener = world
        .net
        .listen(&address, tls::Port::Admin)
        .map_err(|error| StartError::Listen { address, error })?;
    shared.access.proofs().replace_admin_token(token.as_deref().unwrap_or_default());
    let access = shared.access.on(Port::Admin, &listener.address());
    let backend = Rc::new(Backend::new(shared.clone(), control.clone()));
    let clock = world.clock.clone();
    let server = Rc::new(Server::new(
        Rc::new(Admin::new(backend, access.clone())),
        Admin::<Backend>::limits(),
        Arc::new(HttpStats::default()),
        Rc::new(move || clock.wall_ms()),
    ));
    let (token, users) = (config.token_file.clone(), shared.config.access.file.clone());
    Ok(async move {
        let follow_token = async {
            match token {
                Some(token) => follow(token, &access).await,
                None => pending().await,
            }
        };
        let follow_users = async {
            match users {
                Some(users) => access_file::follow(users, access.clone()).await,
                None => pending().await,
            }
        };
        tokio::select! {
            () = server.run(Accepting(listener), stop, GRACE) => {}
            () = follow_token => {}
            () = follow_users => {}
        }
    })
}

/// Puts a changed token in force, for ever.
async fn follow(path: PathBuf, access: &Access) {
    let (mut told, mut was_empty) = (false, false);
    loop {
        tokio::time::sleep(TOKEN_EVERY).await;
        let file = path.clone();
        let read = tokio::task::spawn_blocking(move || token(&file)).await;
        let failed = match read {
            Ok(Ok(token)) => {
                if access.proofs().replace_admin_token(&token) {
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
        if let Some(error) = failed.as_ref().filter(|_| !told) {
            tracing::warn!(%error, "cannot reload the admin token; keeping the previous one");
        }
        told = failed.is_some();
    }
}

fn token(path: &Path) -> Result<String, StartError> {
    let unreadable = |why: String| StartError::Token { path: path.display().to_string(), why };
    let about = std::fs::metadata(path).map_err(|e| unreadable(e.to_string()))?;
    if about.len() > TOKEN_MAX_BYTES {
        return Err(unreadable(format!(
            "the file is too large for a token ({} bytes)",
            about.len()
        )));
    }
    let text = std::fs::read_to_string(path).map_err(|e| unreadable(e.to_string()))?;
    Ok(text.trim().to_string())
}
