//! Seeds of the corpus: mostly valid inputs of each kind, and an empty request for every RPC.

use identity::{JoinToken, PrivateKey, RootCa, UnlockKey};
use proto::{control, dispatcher, objects};
use types::{ClusterSpec, NodeSpec, ServiceSpec, Timestamp, Version};

/// The fuzz target, the file name in its corpus, and the content.
type Seed = (&'static str, String, Vec<u8>);

fn seed(target: &'static str, name: &str, data: impl Into<Vec<u8>>) -> Seed {
    (target, name.to_owned(), data.into())
}

/// An input of the target `rpc_request`: the path, a NUL, and the message.
fn request(path: &str, message: &impl prost::Message) -> Vec<u8> {
    [path.as_bytes(), &[0], &message.encode_to_vec()].concat()
}

/// All seeds. Their times and numbers are arbitrary, and their keys are not used elsewhere.
pub(crate) fn all() -> Vec<Seed> {
    let root = RootCa::generate(Timestamp::from_secs(1_800_000_000)).unwrap();
    let key = PrivateKey::generate().unwrap();
    let csr = key.csr_pem().unwrap();
    let der = pem::parse(&csr).unwrap().into_contents();
    let token = JoinToken::generate(root.bundle()).unwrap();
    let transaction = store::Transaction { now: Timestamp::from_secs(1), actions: vec![] };
    let outcome = store::codec::encode_outcome(Version { index: 7 }, &Ok(()));
    let snapshot = store::codec::encode_snapshot(&store::Store::new().state());
    let unlock = UnlockKey::generate().unwrap();
    let mut seeds = vec![
        seed("join_token", "good", token.reveal().as_bytes()),
        seed("join_token", "cut", &token.reveal().as_bytes()[..60]), // Ends inside the token.
        seed("unlock_key", "good", unlock.reveal().as_bytes()),
        seed("key_file", "plain", key.to_pem().as_bytes()),
        seed("csr", "pem", csr.as_bytes()),
        seed("csr", "der", der),
        seed("root_bundle", "one", root.bundle().pem()),
        seed("transaction", "empty", store::codec::encode_transaction(&transaction)),
        seed("transaction", "outcome", outcome),
        seed("snapshot", "empty", snapshot),
        seed("sealed_record", "short", &b"nonce"[..]), // Too short for an encrypted record.
        // Each part has an entry index, a part number, a length, and then its content.
        seed("sealed_record", "parts", vec![0, 2, 1, 2, 3, 0, 1]),
    ];
    for path in proto::rpc_paths() {
        let name = path.trim_start_matches("/swarm.").replace('/', ".");
        seeds.push(seed("rpc_request", &name, request(path, &()))); // `()` is an empty message.
    }
    seeds.extend(request_seeds());
    seeds.extend(image_seeds());
    seeds.extend(container_seeds());
    seeds
}

/// Seccomp profiles, and users in the form: user, NUL, `/etc/passwd`, NUL, `/etc/group`.
fn container_seeds() -> Vec<Seed> {
    let passwd = "root:x:0:0:root:/root:/bin/sh\nweb:x:1000:1001:Web:/srv:/bin/sh\n";
    let group = "root:x:0:\nweb:x:1001:\nwww:x:33:web\n";
    let profile = concat!(
        r#"{"defaultAction":"SCMP_ACT_ERRNO","architectures":["SCMP_ARCH_X86"],"syscalls":["#,
        r#"{"names":["read","write"],"action":"SCMP_ACT_ALLOW"},"#,
        r#"{"names":["personality"],"action":"SCMP_ACT_ALLOW","args":["#,
        r#"{"index":0,"value":8,"valueTwo":0,"op":"SCMP_CMP_MASKED_EQ"},"#,
        r#"{"index":1,"value":8,"op":"SCMP_CMP_GT"}]}]}"#,
    );
    vec![
        seed("container_user", "name", format!("web\0{passwd}\0{group}")),
        seed("container_user", "group", format!("1000:www\0{passwd}\0{group}")),
        seed("seccomp_profile", "rules", profile),
        seed("seccomp_profile", "short", r#"{"defaultAction":"SCMP_ACT_LOG"}"#),
    ]
}

/// Names, manifests, headers of registries, and layers.
fn image_seeds() -> Vec<Seed> {
    let digest = oci::Digest::of(b"");
    let descriptor = format!(r#"{{"mediaType":"","digest":"{digest}","size":0}}"#);
    // The leading space is the byte with which the target `manifest` selects a media type.
    let manifest = format!(r#" {{"config":{descriptor},"layers":[{descriptor}]}}"#);
    let index = format!(r#" {{"manifests":[{descriptor}]}}"#);
    let bearer =
        r#"Bearer realm="https://auth.example/token",service="r",scope="repository:a:pull""#;
    let content = b"ab".as_slice();
    let mut builder = tar::Builder::new(Vec::new());
    let mut header = tar::Header::new_gnu();
    header.set_size(content.len() as u64);
    header.set_mode(0o644);
    builder.append_data(&mut header, "dir/file", content).unwrap();
    let layer = builder.into_inner().unwrap();
    vec![
        seed("image_reference", "short", "web:1"),
        seed("image_reference", "long", format!("r.example:5000/a/b:1@{digest}")),
        seed("manifest", "image", manifest),
        seed("manifest", "index", index),
        seed("auth_challenge", "bearer", bearer),
        seed("auth_challenge", "two", "Negotiate, Basic realm=\"r\""),
        seed("copy", "file", layer.clone()),
        seed("layer", "file", layer),
    ]
}

fn request_seeds() -> Vec<Seed> {
    let create =
        control::CreateServiceRequest { spec: Some((&ServiceSpec::default()).into()), image: None };
    let update = control::UpdateNodeRequest {
        id: "1".repeat(25), // Any ID of the valid length.
        version: 3,
        spec: Some((&NodeSpec::default()).into()),
    };
    let init = proto::daemon::InitRequest {
        spec: Some((&ClusterSpec::default()).into()),
        ..Default::default()
    };
    let register = dispatcher::Register {
        description: Some(objects::NodeDescription {
            hostname: "n1".to_owned(),
            ..Default::default()
        }),
        ..Default::default()
    };
    let session = dispatcher::AgentMessage {
        message: Some(dispatcher::agent_message::Message::Register(register)),
    };
    let inputs = [
        ("full-create-service", request("/swarm.control.v1.Control/CreateService", &create)),
        ("full-update-node", request("/swarm.control.v1.Control/UpdateNode", &update)),
        ("full-init", request("/swarm.daemon.v1.Daemon/Init", &init)),
        ("full-register", request("/swarm.dispatcher.v1.Dispatcher/Session", &session)),
    ];
    inputs.into_iter().map(|(name, data)| seed("rpc_request", name, data)).collect()
}
