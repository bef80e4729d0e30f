//! The program `swarmctl`. This file embeds the version with the commit, so every commit recompiles
//! it. The commands are in the library, which is not recompiled for that.

fn main() -> std::process::ExitCode {
    this_process::use_builtin_name_services();
    this_process::set_version(build_version::version!());
    swarmctl::main()
}
