//! The shim, which is the parent process of a container. Only the daemon starts it:
//!
//! - `DIRECTORY` runs the container whose state is in that directory.
//! - `--remove DIRECTORY` removes its files, and `--files DIRECTORY REQUEST` reads or writes them.
//! - `--check-user-namespaces DIRECTORY START:COUNT` checks that the kernel can map these IDs.

use std::path::Path;
use std::process::ExitCode;

use runtime::shim;

fn main() -> ExitCode {
    // The result is not needed yet: the call caches the ID map of the user namespace from `/proc`.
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
