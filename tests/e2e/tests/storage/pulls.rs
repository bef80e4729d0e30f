//! Downloads of images continue after killed managers, lost nodes and full disks, and leave no
//! files.

use std::io::Read as _;
use std::path::{Path, PathBuf};

use anyhow::{Context as _, ensure};
use harness::image::write_image;
use harness::layer::LayerFiles;
use harness::registry::{Endpoint, LabRegistry, Settings};
use harness::{HostOptions, Lab, Node, Signal, wait_ok, wait_until};
use serde_json::{Value, json};

/// The number of layers in the image of [`add_image`].
const LAYERS: usize = 2;

/// Adds an image of two layers to the registry: `bytes` of random data, and a program. Returns its
/// name and the digest of the random layer.
pub(super) fn add_image(lab: &Lab, registry: &LabRegistry, bytes: usize) -> (String, String) {
    let mut random_data = vec![0; bytes];
    std::fs::File::open("/dev/urandom").unwrap().read_exact(&mut random_data).unwrap();
    let program = std::fs::read(&lab.programs().web).unwrap();
    let layers = [("data", random_data), ("web", program)].map(|(name, content)| {
        let mut files = LayerFiles::default();
        files.add_file(name, 0o755, &content).unwrap();
        files.finish().unwrap()
    });
    let archive = lab.dir().join("large.tar");
    let settings = json!({ "Cmd": ["/web"] });
    write_image("large:1", &settings, &[&layers[0], &layers[1]], &archive).unwrap();
    let name = registry.add("team/large:1", &archive).unwrap();
    let (_, json) = registry.inner().manifest("team/large", "1").unwrap();
    let manifest: Value = serde_json::from_slice(&json).unwrap();
    (name, manifest["layers"][0]["digest"].as_str().unwrap().to_owned())
}

/// Waits until a node other than `previous` downloads a layer of the registry. Returns its index.
fn wait_for_downloader(
    lab: &Lab,
    registry: &LabRegistry,
    layer: &str,
    previous: Option<usize>,
) -> usize {
    wait_ok("a download from the registry", || {
        let requests = registry.inner().requests();
        let mut downloaders = requests
            .iter()
            .filter(|request| request.endpoint == Endpoint::Blob && request.reference == layer)
            .filter_map(|request| {
                lab.nodes().iter().position(|node| node.address() == request.client.ip())
            });
        downloaders.find(|index| Some(*index) != previous).context("no node has started")
    })
}

fn create_service(node: &Node, options: &str, image: &str) {
    node.run(&format!("service create -d --network host {options} {image}"));
}

/// Waits until the image store of a node has no temporary files, and these numbers of layers and
/// images. Each image has two documents in `blobs`: its manifest and its configuration.
pub(super) fn wait_for_image_files(node: &Node, layers: usize, image_count: usize) {
    let images = node.state_dir().join("images");
    let count = |dir: &Path| std::fs::read_dir(dir).map(Iterator::count);
    let expected = [("tmp", 0), ("partial", 0), ("layers", layers), ("blobs", 2 * image_count)];
    wait_ok("no other files", || {
        let mut found = Vec::new();
        for (dir, _) in expected {
            found.push((dir, count(&images.join(dir))?));
        }
        ensure!(found == expected, "{found:?}");
        Ok(())
    });
}

fn free_bytes(node: &Node) -> u64 {
    let stat = rustix::fs::statvfs(node.state_dir()).unwrap();
    stat.f_bavail * stat.f_frsize
}

/// Leaves this space on the disk of a node. Returns the file that uses the rest.
pub(super) fn fill_disk(node: &Node, free_bytes_left: u64) -> PathBuf {
    let filler = node.state_dir().join("filler");
    let bytes = free_bytes(node) - free_bytes_left;
    std::fs::write(&filler, vec![1; usize::try_from(bytes).unwrap()]).unwrap();
    filler
}

mod slow {
    use super::*;

    #[test]
    fn pull_continues_after_full_disk() {
        /// Space for the archive of the layer, but not for its files as well.
        const FREE_BYTES: u64 = 48 << 20;
        let host = HostOptions { state_disk_mib: Some(256), ..HostOptions::default() };
        let Some(mut lab) = harness::lab_on(host, &[]) else { return };
        lab.form_swarm(1, 0).unwrap(); // One manager and no workers.
        let registry = LabRegistry::start(&lab, Settings::default()).unwrap();
        let (image, _layer) = add_image(&lab, &registry, 32 << 20);
        let node = lab.node(0);
        let filler = fill_disk(node, FREE_BYTES);
        create_service(node, "--name large", &image);
        node.wait_task_error("large", "no space left for images");
        // A failed attempt removes its files, so the space is free again until the next attempt.
        wait_until("free space", || {
            let images = node.state_dir().join("images");
            let is_empty =
                |dir: &str| images.join(dir).read_dir().is_ok_and(|entries| entries.count() == 0);
            let has_no_files = ["tmp", "partial", "layers", "blobs"].into_iter().all(is_empty);
            let tolerance_bytes = 8 << 20;
            Ok(has_no_files && free_bytes(node) + tolerance_bytes > FREE_BYTES)
        });
        std::fs::remove_file(filler).unwrap();
        node.wait_running("large", 1);
        wait_for_image_files(node, LAYERS, 1);
    }

    #[test]
    fn pulls_continue_after_killed_managers_and_lost_nodes() {
        let Some(mut lab) = harness::lab() else { return };
        lab.form_swarm(3, 0).unwrap();
        let registry = LabRegistry::start(&lab, Settings::default()).unwrap();
        let (image, layer) = add_image(&lab, &registry, 8 << 20);
        // The registry sends the large layer at 1 MB/s, so that its download can be interrupted.
        registry.inner().add_fault(&format!("slow=1000000 on=blob ref={layer}"));
        create_service(lab.node(0), "--name large --mode global", &image);

        let killed = wait_for_downloader(&lab, &registry, &layer, None);
        lab.node(killed).stop_daemon(Signal::KILL).unwrap();
        // A second node takes over the download, and is then disconnected from the network.
        let lost = wait_for_downloader(&lab, &registry, &layer, Some(killed));
        lab.node(killed).start_daemon().unwrap();
        lab.node(lost).unplug().unwrap();
        registry.inner().clear_faults();
        let unharmed = (0..3).find(|index| ![killed, lost].contains(index)).unwrap();
        for index in [killed, unharmed] {
            wait_for_image_files(lab.node(index), LAYERS, 1);
        }
        lab.node(lost).plug().unwrap();
        lab.node(unharmed).wait_running("large", 3);
        for node in lab.nodes() {
            wait_for_image_files(node, LAYERS, 1);
        }
    }
}
