//! Images that a node builds run on all nodes. A build can also export just its files.

use anyhow::ensure;
use harness::image::WEB_PORT;
use harness::wait_ok;

#[test]
fn built_image_runs_on_every_node() {
    let Some(mut lab) = harness::lab() else { return };
    lab.form_swarm(1, 1).unwrap(); // One manager and one worker.
    let manager = lab.node(0);
    let worker = lab.node(1);
    let context = lab.dir().join("context");
    std::fs::create_dir(&context).unwrap();
    std::fs::copy(&lab.programs().web, context.join("web")).unwrap();
    let build_and_get_id = |version: &str| {
        let dockerfile = format!(
            "FROM scratch\nCOPY web /\nENV PORT={WEB_PORT} VERSION={version}\nENTRYPOINT [\"/web\"]\n"
        );
        std::fs::write(context.join("Dockerfile"), dockerfile).unwrap();
        let id_file = lab.dir().join("id");
        let flags = format!("-t web:{version} --iidfile {}", id_file.display());
        worker.run(&format!("build {flags} {}", context.display()));
        std::fs::read_to_string(id_file).unwrap()
    };
    let first_id = build_and_get_id("1");
    assert_eq!(build_and_get_id("1"), first_id, "a repeated build has the same image");

    let dockerfile = lab.dir().join("only-files");
    let output = lab.dir().join("output");
    std::fs::write(&dockerfile, "FROM scratch\nCOPY web /\n").unwrap();
    let flags = format!("--file {} --output {}", dockerfile.display(), output.display());
    worker.run(&format!("build {flags} {}", context.display()));
    let names: Vec<_> =
        std::fs::read_dir(&output).unwrap().map(|entry| entry.unwrap().file_name()).collect();
    assert_eq!(names, ["web"], "the export must have only the copied file");

    // Only the worker has built the image, so the manager must get it from there.
    manager.run("service create --detach --network host --mode global --name web web:1");
    let wait_for_version = |version: &str| {
        wait_ok(&format!("version {version} on all nodes"), || {
            for node in [manager, worker] {
                let page = lab.fetch(node.address(), WEB_PORT, "/")?;
                ensure!(page.contains(&format!("version {version}")), "{page}");
            }
            Ok(())
        });
    };
    wait_for_version("1");
    assert_ne!(build_and_get_id("2"), first_id);
    manager.run("service update --detach --image web:2 web");
    wait_for_version("2");
}
