//! The program `swarmctl`. The version includes the Git commit, so this file is recompiled after
//! every commit. The commands are in the library, so that they are not recompiled with it.

fn main() -> std::process::ExitCode {
    this_process::use_builtin_name_services();
    this_process::set_version(build_version::version!());
    ctl_fleet::release::set_history(build_version::history!());
    swarmctl::main()
}
