//! The proxy program: `swarm-proxy --socket PATH --release CHECKSUM`. Only the daemon starts it.

fn main() -> anyhow::Result<()> {
    proxy::process::main(&std::env::args_os().skip(1).collect::<Vec<_>>())
}
