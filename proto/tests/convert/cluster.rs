//! Round trips of nodes and the cluster. The values are arbitrary, and most are not the defaults.

use types::backup::{
    Absence, BackupRecord, BackupResult, Backups, Health, Lease, Restore, RestoreKind, RestoreTest,
    RestoredVolume, Subject,
};
use types::cluster::{
    ClusterLock, ExternalCa, ExternalCaProtocol, LostImage, LostVolume, RootCaState, RootRotation,
};
use types::node::{
    Availability, KeyDigest, ManagerStatus, NodeCertificate, NodeDescription, NodeState,
    NodeStatus, NodeVolume, TlsInfo,
};
use types::trust::TrustedKey;
use types::volume_layout::{DataPaths, Layout, UsedPath};
use types::volume_move::{MovePhase, MoveReport, MoveStep, VolumeMove};
use types::{Cluster, ClusterId, ClusterSpec, Node, NodeRole, NodeSpec};

use super::*;

fn layout() -> Layout {
    Layout {
        service: "db".into(),
        target: "/db".into(),
        subpath: "/17".into(),
        spec: DataPaths { mounts: ["/db".to_owned()].into(), settings: labels() },
        image: Some(DataPaths::default()),
    }
}

fn node_spec() -> NodeSpec {
    NodeSpec {
        name: "first".to_owned(),
        labels: labels(),
        role: NodeRole::Manager,
        availability: Availability::Drain,
    }
}

fn drain() -> types::drain::Drain {
    types::drain::Drain {
        phase: types::drain::DrainPhase::Failed,
        since: types::Timestamp::from_secs(7),
        error: "e".into(),
        moves_volumes: true,
        stops_anyway: true,
        boot_id: types::reboot::BootId::new("3f2a"),
        step_timeout: std::time::Duration::from_secs(9),
        moves: vec![2, 1],
        replicas: [(types::ServiceId::from_number(1), 3)].into(),
        recovered_at: types::Timestamp::from_secs(3),
    }
}

fn tls() -> TlsInfo {
    TlsInfo {
        trust_root_digest: "sha256:00".into(),
        cert_issuer_subject: "name".into(),
        cert_issuer_public_key: "key".into(),
    }
}

#[test]
fn node_roundtrips() {
    let node = Node {
        id: NodeId::from_number(8),
        meta: meta(),
        spec: node_spec(),
        role: NodeRole::Manager,
        description: Some(NodeDescription {
            hostname: "h".into(),
            used_paths: vec![UsedPath { source: "/srv".into(), layout: layout() }],
            given_up_volumes: vec!["gone".into()],
            pruned_volumes: vec!["pruned".into()],
            shared_paths: vec!["/mnt/nfs".into()],
            feature_level: 2,
            has_unreadable_logs: true,
            is_disk_filling: true,
            disk: types::fitness::DiskState::ReadOnly,
            missing_controllers: vec![types::fitness::CgroupController::Memory],
            volume_drivers: vec!["local".into()],
            removed_volumes: vec!["old".into()],
            missing_volumes: vec!["lost".into()],
            unlisted_volumes: vec![NodeVolume { name: "lost".into(), ..NodeVolume::default() }],
            volume_moves: vec![MoveReport {
                id: 9,
                step: MoveStep::Failed,
                copied_bytes: 1,
                total_bytes: 2,
                error: "full".into(),
                snapshot: "5a".into(),
                snapshot_time: Timestamp(4),
                last_commit: Timestamp(5),
            }],
            platform: Platform::new("linux", "x86_64"),
            resources: Resources {
                nano_cpus: 1,
                memory_bytes: 2,
                generic: GenericResources([("gpu".into(), 3)].into()),
            },
            engine_version: "1".into(),
            engine_labels: labels(),
            images: vec![],
            volumes: vec![NodeVolume {
                name: "db".into(),
                is_shared: true,
                is_tmpfs: true,
                imported_at: Timestamp(4),
                has_local_writer: true,
                slots: vec![types::node::SlotName { service: "db".into(), slot: 2 }],
                layouts: vec![layout()],
            }],
            network: Default::default(),
            tls: Some(tls()),
        }),
        status: NodeStatus {
            state: NodeState::Ready,
            message: "m".into(),
            is_unreachable: true,
            is_awaited: true,
            copies: vec!["pi2 (192.0.2.7)".to_owned()],
            addr: Some("2001:db8::1".parse().unwrap()),
        },
        manager_status: Some(ManagerStatus { raft_id: u64::MAX, addr: "10.0.0.1:2377".into() }),
        network_index: 5,
        drain: Some(drain()),
        certificate: NodeCertificate {
            keys: vec![KeyDigest([1; 32]), KeyDigest([2; 32])],
            renew_now: true,
        },
    };
    assert_eq!(Node::try_from(objects::Node::from(&node)), Ok(node));
}

fn notifications() -> types::cluster::Notifications {
    types::cluster::Notifications {
        announced: ["s n1: node".to_owned()].into(),
        errors: [("s n1: node".to_owned(), Timestamp(7))].into(),
        sent_at: vec![Timestamp(7)],
        failure: "500".to_owned(),
    }
}

#[test]
fn cluster_roundtrips() {
    let cluster = Cluster {
        is_settled: true,
        id: ClusterId::from_number(1),
        acme_account: None,
        notifications: notifications(),
        meta: meta(),
        spec: ClusterSpec {
            labels: labels(),
            task_history_limit: -1,
            replace_after: Some(Duration::ZERO),
            external_cas: vec![ExternalCa {
                protocol: ExternalCaProtocol::Cfssl,
                url: "https://ca.example".into(),
                options: [("profile".into(), "node".into())].into(),
                ca_cert_pem: "root".into(),
            }],
            verify_local_images: Some(true),
            notify_secret: Some("alerts".to_owned()),
            log_retention: Some(Duration::ZERO),
            heartbeat_secret: Some("beat".to_owned()),
            trusted_keys: vec![TrustedKey {
                scope: "example.com/team".into(),
                public_key: "key".into(),
            }],
            ..ClusterSpec::default()
        },
        root_ca: RootCaState {
            cert_pem: "c".into(),
            key_pem: "k".into(),
            worker_token: "w".into(),
            manager_token: "m".into(),
            rotation: Some(RootRotation {
                cert_pem: "new certificate".into(),
                key_pem: "new key".into(),
                cross_signed_pem: "new, signed by current".into(),
                skip_unreachable: true,
                started_at: Timestamp(9),
            }),
            lineage: vec!["current, signed by former".into()],
        },
        lock: ClusterLock::default(),
        revoked: [(NodeId::from_number(8), Timestamp(5))].into(),
        gossip_keys: vec![SecretBytes::new(vec![1; 32])],
        gossip_keys_at: Timestamp(7),
        timeout_factor: 3,
        volume_moves: vec![VolumeMove {
            id: 9,
            volumes: ["db".into()].into(),
            from: NodeId::from_number(8),
            to: NodeId::from_number(9),
            phase: MovePhase::Canceled,
            pending: [NodeId::from_number(9)].into(),
            tasks: [TaskId::from_number(1)].into(),
            error: "full".into(),
            changed_at: Timestamp(3),
            restore: Some(restore()),
        }],
        lost_images: vec![LostImage { digest: "sha256:5a".into(), hostname: "n8".into() }],
        lost_volumes: vec![LostVolume {
            name: "db".into(),
            node: NodeId::from_number(8),
            hostname: "n8".into(),
        }],
        content_key: SecretBytes::new(vec![7; 32]),
        feature_level: types::FEATURE_LEVEL,
        access: access(),
        backups: Some(backups()),
    };
    assert_eq!(Cluster::try_from(objects::Cluster::from(&cluster)), Ok(cluster));
}

fn subject() -> Subject {
    Subject { service: Some(ServiceId::from_number(2)), slot: 3 }
}

fn restore() -> Restore {
    Restore {
        replay: Some(types::backup::Replay { time: Timestamp(6), reached: Timestamp(5) }),
        subject: subject(),
        service_name: "shop".into(),
        snapshot: "5a".into(),
        volumes: vec![RestoredVolume { name: "db".into(), labels: labels() }],
        kind: RestoreKind::Failover,
        origin: Some(types::backup::Origin { service: "old".into(), volumes: labels() }),
        repeats_migrations: true,
        migrations: vec!["shop_migrate".into()],
        paths: ["/srv".into()].into(),
        stack_return: Some(types::deployment::ReturnOrder {
            source: Some("shop".to_owned()),
            stack: "shop".into(),
            attempt: 7,
            present: 3,
            target: 2,
            author: Some(types::Author { user: "client ci".into(), ..Default::default() }),
            deployer: Some(types::deployer::Confinement::default()),
            copies: vec![],
        }),
    }
}

fn backups() -> Backups {
    let position = types::backup::LogPosition { history: 5, piece: 2 };
    let log = types::backup::LogRecord {
        receiver: Some(NodeId::from_number(1)),
        port: 5432,
        holder: Some(NodeId::from_number(2)),
        report: types::backup::LogReport { position, error: "full".into(), ..Default::default() },
        behind_since: Timestamp(7),
    };
    let result = BackupResult {
        snapshot: "5a".into(),
        saved_at: Timestamp(1),
        generation: 2,
        node: Some(NodeId::from_number(8)),
        volumes: ["db".into()].into(),
        pause: Duration::from_millis(3),
        error: "full".into(),
        served_requests: 4,
        counter: 6,
        is_final: true,
        health: Health { revision: 1, damage: Some("pack".into()), ..Health::default() },
        disk_bytes: 7,
        disk_bytes_max: 8,
        log: position,
        paths: vec![types::backup::SavedPath {
            path: "/srv".into(),
            bytes: 9,
            refusal: Some("it is gone".into()),
        }],
    };
    let record = BackupRecord {
        subject: subject(),
        name: "shop.3".into(),
        every: Duration::from_hours(1),
        expected_since: Timestamp(6),
        is_late: true,
        requests: 7,
        test: RestoreTest { due_at: Timestamp(2), ..RestoreTest::default() },
        absence: Some(Absence { since: Timestamp(3), was_late: true }),
        failover: None,
        log: Some(log),
        result,
        lease: Some(Lease { task: TaskId::from_number(1), duration: Duration::from_mins(2) }),
    };
    Backups {
        address: "/backups".into(),
        image: "restic:1".into(),
        sealed: vec![8],
        set_up_at: Timestamp(9),
        records: vec![record],
        lines: vec![Timestamp(0), Timestamp(4)],
        is_drill: true,
        skips_tests: true,
        saves_all: true,
    }
}

fn access() -> types::access::Access {
    use types::access::{Access, Client, ClientRole, NamedToken};
    let token = NamedToken {
        role: NodeRole::Manager,
        token: "t".into(),
        created_at: Timestamp(1),
        expires_at: Some(Timestamp(2)),
        uses_max: Some(3),
        uses: 2,
        node: Some(NodeId::from_number(6)),
    };
    let client = Client {
        name: "ci".into(),
        role: ClientRole::Deployer,
        confinement: Some(types::deployer::Confinement {
            stacks: vec!["shop".into()],
            grants: vec!["exec".into()],
        }),
        created_at: Timestamp(4),
        expires_at: Timestamp(5),
        is_locked_out: true,
    };
    Access {
        join_tokens: [("batch".to_owned(), token)].into(),
        clients: [(types::ClientId::from_number(9), client)].into(),
        demoted: [(NodeId::from_number(7), Timestamp(6))].into(),
        registries: Default::default(),
        recovered_at: Timestamp(8),
    }
}
