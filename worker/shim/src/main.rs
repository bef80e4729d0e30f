//! The shim program: `swarm-shim DIRECTORY` runs a container, `swarm-shim --remove DIRECTORY`
//! removes the files of one, `swarm-shim --files DIRECTORY REQUEST` reads or writes them,
//! `swarm-shim --check-user-namespaces DIRECTORY START:COUNT` checks the kernel. Only the daemon
//! starts it.

use std::path::Path;
use std::process::ExitCode;

use runtime::shim;

fn main() -> ExitCode {
    // The first call reads the ID map of the user namespace from `/proc` and caches the result.
    // Later, `/proc` can be missing or belong to a container.
    this_process::last_id();
    let mut args = std::env::args_os().skip(1);
    match (args.next(), args.next(), args.next()) {
        (Some(dir), None, None) => shim::run(Path::new(&dir)),
        (Some(option), Some(dir), None) if option == shim::REMOVE => shim::remove(Path::new(&dir)),
        (Some(option), Some(dir), Some(ids)) if option == shim::CHECK_USER_NAMESPACES => {
            shim::check_user_namespaces(Path::new(&dir), &ids.to_string_lossy())
        }
        (Some(option), Some(dir), Some(request)) if option == shim::FILES => {
            shim::serve_files(Path::new(&dir), &request.to_string_lossy())
        }
        _ => ExitCode::FAILURE,
    }
}
