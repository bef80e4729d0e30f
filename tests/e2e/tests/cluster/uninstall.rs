//! `node rm ssh://…` and `install.sh --uninstall` delete a machine's programs. The slow tests
//! do the same after the installation of a real archive.

use harness::fleet::Fleet;

/// Links the programs where `install.sh` would copy them, and lists the files as it does.
const INSTALL: &str = r#"
    . /run/machine
    lib=/usr/local/lib/swarmd
    mkdir -p $lib /usr/local/bin /etc/systemd/system
    for name in swarmd swarmctl swarm-shim swarm-datapath swarm-proxy; do
        ln -s "$NODE_DIR/programs/$name" /usr/local/bin
    done
    install "$NODE_DIR/install.sh" "$NODE_DIR/cleanup" $lib
    touch $lib/files /etc/default/swarmd /etc/systemd/system/swarmd.service
    ls -d /usr/local/bin/* $lib/* > $lib/files
    systemctl enable swarmd
    systemctl restart swarmd
    swarmctl volume create data
    echo rows > /var/lib/swarmd/volumes/data/data/table
    touch /usr/local/bin/other /var/lib/other
"#;
const UNINSTALL: &str = "sh /usr/local/lib/swarmd/install.sh --uninstall";
const LIST_FILES: &str = "find /usr/local /var/lib -name '*swarm*' -o -name other";
const OTHER_FILES: &str = "/usr/local/bin/other\n/var/lib/other\n";

/// Machines with a running daemon, and the volume `data`.
pub(super) fn installed_machines(count: usize) -> Option<Fleet> {
    if !harness::has_package("sshd", "openssh-server") {
        return None;
    }
    let fleet = Fleet::new(harness::lab()?, count).unwrap();
    for (index, node) in fleet.lab.nodes().iter().enumerate() {
        let write = |name, script| std::fs::write(node.dir().join(name), script).unwrap();
        write("install.sh", include_str!("../../../../deploy/install.sh"));
        write("cleanup", include_str!("../../../../deploy/cleanup.sh"));
        fleet.shell(index, INSTALL).unwrap();
    }
    Some(fleet)
}

#[test]
fn uninstalling_keeps_volumes_unless_the_user_has_given_them_up() {
    let Some(fleet) = installed_machines(2) else { return };
    let address = fleet.lab.node(0).address();
    fleet.shell(0, &format!("swarmctl init --advertise-addr {address}")).unwrap();
    let token = fleet.shell(0, "swarmctl join-token -q worker").unwrap();
    fleet.shell(1, &format!("swarmctl join --token {} {address}", token.trim())).unwrap();

    fleet.swarmctl("-H ssh://root@n1 node rm --yes ssh://root@n2").unwrap();
    assert_eq!(fleet.shell(0, "swarmctl node ls --format {{.Hostname}}").unwrap(), "n1\n");
    assert_eq!(fleet.shell(1, LIST_FILES).unwrap(), OTHER_FILES);

    let refused = fleet.shell(0, UNINSTALL).unwrap_err().to_string();
    assert!(refused.contains("nothing was removed"), "{refused}");
    assert_eq!(fleet.shell(0, "swarmctl volume ls -q").unwrap(), "data\n");
    fleet.shell(0, &format!("{UNINSTALL} --force")).unwrap();
    let kept = "cd /var/lib/swarmd && ls && cat volumes/data/data/table && rm -r /var/lib/swarmd";
    assert_eq!(fleet.shell(0, kept).unwrap(), "volumes\nrows\n");
    assert_eq!(fleet.shell(0, LIST_FILES).unwrap(), OTHER_FILES);
}
