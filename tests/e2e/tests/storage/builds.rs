//! Images that a node builds run on all nodes.

use anyhow::bail;
use harness::image::WEB_PORT;
use harness::wait_ok;

#[test]
fn built_image_runs_on_every_node() {
    let Some(mut lab) = harness::lab() else { return };
    lab.form_swarm(1, 1).unwrap(); // One manager and one worker.
    let context = lab.dir().join("context");
    std::fs::create_dir(&context).unwrap();
    std::fs::copy(&lab.programs().web, context.join("web")).unwrap();
    let build = |version: &str| {
        let text = format!(
            "FROM scratch\nCOPY web /\nENV PORT={WEB_PORT} VERSION={version}\nENTRYPOINT [\"/web\"]\n"
        );
        std::fs::write(context.join("Dockerfile"), text).unwrap();
        let id_file = lab.dir().join("id");
        let name = format!("web:{version}");
        let path = context.to_string_lossy();
        let build = ["build", "-t", &name, "--iidfile", &id_file.to_string_lossy(), &path];
        lab.node(1).ctl(&build).unwrap();
        std::fs::read_to_string(id_file).unwrap()
    };
    let first_id = build("1");
    assert_eq!(build("1"), first_id, "a repeated build has the same image");

    let dockerfile = lab.dir().join("only-files");
    let output = lab.dir().join("output");
    std::fs::write(&dockerfile, "FROM scratch\nCOPY web /\n").unwrap();
    let arguments = [&dockerfile, &output, &context].map(|path| path.to_string_lossy());
    let [dockerfile, destination, path] = &arguments;
    let export = ["build", "--file", dockerfile, "--output", destination, path];
    lab.node(1).ctl(&export).unwrap();
    let names: Vec<_> =
        std::fs::read_dir(&output).unwrap().map(|entry| entry.unwrap().file_name()).collect();
    assert_eq!(names, ["web"], "an image without a command is exported");

    // Only the worker has built the image, so the manager must get it from there.
    let create = ["service", "create", "--detach", "--network", "host", "--mode", "global"];
    lab.node(0).ctl(&[&create[..], &["--name", "web", "web:1"]].concat()).unwrap();
    let wait_for_version = |version: &str| {
        wait_ok(&format!("version {version} on all nodes"), || {
            for node in [0, 1] {
                let page = lab.fetch(lab.node(node).address(), WEB_PORT, "/");
                match page {
                    Ok(page) if page.contains(&format!("version {version}")) => {}
                    other => bail!("{other:?}"),
                }
            }
            Ok(())
        });
    };
    wait_for_version("1");
    assert_ne!(build("2"), first_id);
    let update = ["service", "update", "--detach", "--image", "web:2", "web"];
    lab.node(0).ctl(&update).unwrap();
    wait_for_version("2");
}
