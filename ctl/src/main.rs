//! The program `swarmctl`. Its commands are in the library, because this file is compiled after
//! each commit.

fn main() -> std::process::ExitCode {
    this_process::use_builtin_name_services();
    this_process::set_version(build_version::version!());
    swarmctl::main()
}
