//! Makes a child of `kvasir dev` exit when its parent does, for whatever reason.
//!
//! The parent holds the write end of the child's standard input and sends fault injection commands
//! over it ([`crate::faults`]). When the parent exits, even by SIGKILL, the child reads end of file
//! and stops as on SIGTERM. A paused child cannot read, so on Linux the parent's death also sends
//! it SIGCONT.

use std::io::BufRead;

use rustix::process::{Signal, getpid, kill_process};

use crate::faults::Faults;

/// If `enabled`, stops this process when its standard input ends.
pub fn attach(enabled: bool, faults: Faults) {
    if !enabled {
        return;
    }
    #[cfg(target_os = "linux")]
    rustix::process::set_parent_process_death_signal(Some(Signal::CONT)).ok();
    let watch = std::thread::Builder::new().name("leash".into()).spawn(move || {
        for line in std::io::stdin().lock().lines().map_while(Result::ok) {
            if let Err(error) = faults.set_rules(&line) {
                eprintln!("ignoring an invalid fault injection command: {error}");
            }
        }
        kill_process(getpid(), Signal::TERM).ok();
    });
    if let Err(error) = watch {
        eprintln!("cannot watch standard input; use a signal to stop this process: {error}");
    }
}
