//! Seeds of the corpus: one valid input of each kind, and an empty request for every RPC.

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

/// All seeds. The keys in them were generated for this purpose and are not used elsewhere.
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
        seed("join_token", "cut", &token.reveal().as_bytes()[..60]),
        seed("unlock_key", "good", unlock.reveal().as_bytes()),
        seed("key_file", "plain", key.to_pem().as_bytes()),
        seed("csr", "pem", csr.as_bytes()),
        seed("csr", "der", der),
        seed("root_bundle", "one", root.bundle().pem()),
        seed("transaction", "empty", store::codec::encode_transaction(&transaction)),
        seed("transaction", "outcome", outcome),
        seed("snapshot", "empty", snapshot),
        seed("sealed_record", "short", &b"nonce"[..]),
        seed("sealed_record", "parts", vec![0, 2, 1, 2, 3, 0, 1]),
    ];
    for path in proto::rpc_paths() {
        let name = path.trim_start_matches("/swarm.").replace('/', ".");
        seeds.push(seed("rpc_request", &name, [path.as_bytes(), &[0]].concat()));
    }
    seeds.extend(requests());
    seeds.extend(images());
    seeds.extend(containers());
    seeds
}

/// Users with the files of an image, and seccomp profiles.
fn containers() -> [Seed; 4] {
    let passwd = "root:x:0:0:root:/root:/bin/sh\nweb:x:1000:1001:Web:/srv:/bin/sh\n";
    let group = "root:x:0:\nweb:x:1001:\nwww:x:33:web\n";
    let profile = r#"{"defaultAction":"SCMP_ACT_ERRNO","architectures":["SCMP_ARCH_X86"],"syscalls":[{"names":["read","write"],"action":"SCMP_ACT_ALLOW"},{"names":["personality"],"action":"SCMP_ACT_ALLOW","args":[{"index":0,"value":8,"valueTwo":0,"op":"SCMP_CMP_MASKED_EQ"},{"index":1,"value":8,"op":"SCMP_CMP_GT"}]}]}"#;
    [
        seed("container_user", "name", format!("web\0{passwd}\0{group}")),
        seed("container_user", "group", format!("1000:www\0{passwd}\0{group}")),
        seed("seccomp_profile", "rules", profile),
        seed("seccomp_profile", "short", r#"{"defaultAction":"SCMP_ACT_LOG"}"#),
    ]
}

/// Names, manifests, headers of registries, and layers.
fn images() -> [Seed; 8] {
    let digest = oci::Digest::of(b"");
    let descriptor = format!(r#"{{"mediaType":"","digest":"{digest}","size":0}}"#);
    // The leading space is the byte with which the target `manifest` selects a media type.
    let manifest = format!(r#" {{"config":{descriptor},"layers":[{descriptor}]}}"#);
    let index = format!(r#" {{"manifests":[{descriptor}]}}"#);
    let bearer =
        r#"Bearer realm="https://auth.example/token",service="r",scope="repository:a:pull""#;
    let mut layer = tar::Builder::new(Vec::new());
    let mut header = tar::Header::new_gnu();
    header.set_size(2);
    header.set_mode(0o644);
    layer.append_data(&mut header, "dir/file", &b"ab"[..]).unwrap();
    let layer = layer.into_inner().unwrap();
    [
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

/// Requests with content.
fn requests() -> Vec<Seed> {
    let create =
        control::CreateServiceRequest { spec: Some((&ServiceSpec::default()).into()), image: None };
    let node = control::UpdateNodeRequest {
        id: "1".repeat(25),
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
    let control = "/swarm.control.v1.Control";
    vec![
        seed(
            "rpc_request",
            "full-create-service",
            request(&format!("{control}/CreateService"), &create),
        ),
        seed("rpc_request", "full-update-node", request(&format!("{control}/UpdateNode"), &node)),
        seed("rpc_request", "full-init", request("/swarm.daemon.v1.Daemon/Init", &init)),
        seed(
            "rpc_request",
            "full-register",
            request("/swarm.dispatcher.v1.Dispatcher/Session", &session),
        ),
    ]
}
