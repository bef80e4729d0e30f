//! The installer finds the daemon's options: in systemd's files as systemd does, and in JSON.

use std::os::unix::fs::symlink;

use super::*;

/// Variants of `/etc/default/swarmd`, from which systemd reads the same state directory and socket.
/// They have Windows line endings, spaces, continued lines, nested quotes, a missing closing quote,
/// and overridden or commented assignments.
const DEFAULTS_FILES: [&str; 11] = [
    "SWARMD_OPTIONS=--state-dir=/data/swarm --socket=/data/s.sock",
    "# Windows\r\nSWARMD_OPTIONS=--socket=/data/s.sock --state-dir=/data/swarm\r\n",
    "SWARMD_OPTIONS=\"--socket /data/s.sock --state-dir /data/swarm\"\r\n",
    "  SWARMD_OPTIONS = \"--state-dir /data/swarm --socket /data/s.sock\"  \n",
    "SWARMD_OPTIONS=\"--state-dir /data/swarm \\\n    --socket /data/s.sock\"\n",
    "SWARMD_OPTIONS=--state-dir \\\n/data/swarm --socket /data/s.sock\n",
    "SWARMD_OPTIONS=\"\n    --state-dir /data/swarm\n    --socket /data/s.sock\n\"\n",
    "SWARMD_OPTIONS='--engine-label \"a=b c\" --state-dir \"/data/swarm\" --socket /data/s.sock'\n",
    "SWARMD_OPTIONS=\"--state-dir \\\"/data/swarm\\\" --socket /data/s.sock\"\n",
    "SWARMD_OPTIONS=\"--state-dir /data/swarm --socket /data/s.sock\n",
    "SWARMD_OPTIONS=\"--state-dir /old --socket /old\"
     #SWARMD_OPTIONS=\"--state-dir /commented\"
     SWARMD_OPTIONS=\"--state-dir /data/swarm --socket /data/s.sock\"
     OTHER_SWARMD_OPTIONS=\"--state-dir /other\"\n",
];

/// Outputs of `systemctl show` if a drop-in sets that state directory and socket. The test replaces
/// `FILE` with the path of an environment file that contains the plainest variant above.
const DROP_INS: [&str; 3] = [
    "LoadState=loaded\nEnvironment=SWARMD_CGROUP_PARENT=a \
     \"SWARMD_OPTIONS=--state-dir /data/swarm --socket /data/s.sock\"\n",
    "LoadState=loaded\nEnvironmentFiles=/missing (ignore_errors=yes)\nEnvironmentFiles=FILE (ignore_errors=no)\n",
    "LoadState=loaded\nExecStart={ path=/bin/swarmd ; argv[]=/bin/swarmd $SWARMD_OPTIONS --state-dir /data/swarm \
     --socket=/data/s.sock ; ignore_errors=no ; pid=0 }\n",
];

fn installer_function(name: &str) -> String {
    let installer = std::fs::read_to_string(build::root().join("deploy/install.sh")).unwrap();
    excerpt(&installer, &format!("{name}() {{"), "\n}\n").to_owned()
}

#[test]
fn install_script_reads_options_like_systemd() {
    let directory = TempDir::new("options");
    let path = |name: &str| directory.join(name);
    let defaults = path("defaults");
    let env_file = path("environment");
    let show_output = path("systemctl-output");
    std::fs::write(&env_file, DEFAULTS_FILES[0]).unwrap();
    let fake_systemctl = format!("#!/bin/sh\ncat {}\n", show_output.display());
    tree::create(&path("bin/systemctl"), fake_systemctl.as_bytes(), 0o755).unwrap();
    // The script must also work with busybox, which provides these programs on Alpine.
    std::fs::create_dir_all(path("busybox")).unwrap();
    for program in ["awk", "cat", "sed", "sh", "tail", "xargs"] {
        symlink("/bin/busybox", path("busybox").join(program)).unwrap();
    }

    // Only the function `daemon_option NAME DEFAULT` runs. No variant sets `run-dir`.
    let function = installer_function("daemon_option")
        .replace("/etc/default/swarmd", defaults.to_str().unwrap());
    let script = format!(
        "{function}echo $(daemon_option state-dir none) $(daemon_option socket none) \
         $(daemon_option run-dir none)"
    );
    let without_drop_in = DEFAULTS_FILES.map(|content| (content, ""));
    let with_drop_in = DROP_INS.map(|drop_in| ("SWARMD_OPTIONS=--state-dir=/old\n", drop_in));
    for (content, drop_in) in without_drop_in.into_iter().chain(with_drop_in) {
        std::fs::write(&defaults, content).unwrap();
        std::fs::write(&show_output, drop_in.replace("FILE", env_file.to_str().unwrap())).unwrap();
        for tool_dirs in ["/usr/bin:/bin", path("busybox").to_str().unwrap()] {
            let mut shell = Command::new("sh");
            shell.env("PATH", format!("{}:{tool_dirs}", path("bin").display()));
            let found = output(shell.args(["-c", &script])).unwrap();
            assert_eq!(found, "/data/swarm /data/s.sock none\n", "{tool_dirs}: {content}{drop_in}");
        }
    }
}

#[test]
fn installer_finds_the_state_directory_in_daemon_json() {
    let directory = TempDir::new("data-root");
    let file = directory.join("daemon.json");
    // The file has a byte order mark and Windows line endings.
    std::fs::write(&file, "\u{feff}{\"data-root\" :\r\n\t\"/my data\", \"group\": \"a\"}\r\n")
        .unwrap();
    let function = installer_function("data_root");
    let script = format!("set -eu\n{function}data_root {0}\ndata_root {0}.missing", file.display());
    let found = output(Command::new("sh").args(["-c", &script])).unwrap();
    assert_eq!(found, "/my data\n/var/lib/swarmd\n", "a missing file gives the default");
}
