//! Environments, copies between stacks, promotions of images, and expiry.

use harness::{wait_ok, wait_until};

use super::*;

/// `db` has the rows, which `web` shows too. Both also mount directories of the project.
const PRODUCTION: &str = r#"
x-common: &common
  image: shop
  command: [busybox, httpd, -f, -p, "8080", -h, /data]
  stop_signal: SIGKILL
  mem_limit: 32m
  restart: always
  deploy: {update_config: {monitor: 0s}, rollback_config: {monitor: 0s}}
services:
  db: {<<: *common, volumes: ["data:/data", "./conf:/conf"], ports: ["8081:8080"]}
  web: {<<: *common, build: app, volumes: ["data:/data:ro"], depends_on: [db]}
volumes: {data: {name: rows}}
x-swarm: {route: "shop.test,service=web,port=8080,tls=off"}
"#;

/// The job waits for the file `go`, and then runs the command in `MASK`.
const STAGING: &str = r#"
x-swarm: {route: "staging.test,service=web,port=8080,tls=off", after-copy: mask}
services:
  db: {ports: !override ["8082:8080"]}
  mask:
    image: shop
    command: [busybox, sh, -c, "until [ -e /data/go ]; do busybox sleep 0.1; done; $MASK"]
    volumes: ["data:/data"]
    mem_limit: 32m
    depends_on: [db]
volumes: {data: !override {}}
"#;

#[test]
fn staging_gets_masked_data_and_production_its_images() {
    let Some(lab) = swarm() else { return };
    let team = Laptop::of_operator(&lab, "shop");
    team.write("compose.yaml", PRODUCTION);
    team.write("app/Dockerfile", "FROM busybox:1\nENV VERSION=1\n");
    team.write("conf/name", "first");
    team.run("deploy");
    write_file(&lab, "shop_db", "echo customer > /data/row");
    team.refuses("deploy --env staging", "neither compose.staging.yaml nor .env.staging");
    team.write(".env.staging", "MASK='exit 3'");
    team.refuses("deploy --env staging", "route shop.test, the port 8081/tcp, the volume rows");
    team.refuses("deploy --env staging", "\nvolumes:\n  data:\n    !override {}\n");
    team.write("compose.staging.yaml", STAGING);
    team.refuses("deploy --env staging shop", "stack shop is that without --env");
    team.refuses("deploy --images-from shop-staging", "shop-staging");
    team.write("conf/name", "second");
    team.run("deploy --env staging");

    check_copy(&lab, &team);

    team.write("app/Dockerfile", "FROM busybox:1\nENV VERSION=2\n");
    team.run("deploy --env staging");
    team.run("deploy --images-from shop-staging");
    let image = |service: &str| {
        team.run(&format!(
            "service inspect -f {{{{.Spec.TaskTemplate.ContainerSpec.Image}}}} {service}"
        ))
    };
    assert_eq!(
        [image("shop_web"), image("shop_db")],
        [image("shop-staging_web"), image("shop-staging_db")]
    );
    assert!(team.run("stack history shop").contains("images of shop-staging"));
    assert!(team.run("stack history --env staging").contains("data of shop"));

    team.refuses("deploy --expires 1s", "--accept ended");
    team.run("deploy --env staging --expires 1s --accept ended --detach");
    wait_until("the expiry", || {
        let volumes = team.try_run("volume ls --all-nodes")?;
        Ok(!volumes.contains("shop-staging"))
    });
    assert_eq!(team.run("stack ls --format {{.Name}}"), "shop\n");
    assert!(team.run("volume trash").contains("shop-staging_data"));
    assert_eq!(row(&lab, "shop.test").unwrap(), "customer\n");
}

fn check_copy(lab: &Lab, team: &Laptop) {
    let developer =
        Laptop::of_deployer(lab, "ada", "--stack shop-staging --read shop --allow exec");
    developer.refuses("stack copy --yes shop shop-staging", "cannot use stack shop");
    team.refuses(
        "stack copy --yes shop-staging shop",
        "would serve the data of stack shop-staging",
    );
    team.refuses("stack copy --yes blog shop-staging", "blog");
    team.refuses("stack copy --yes shop shop", "name another stack");
    team.refuses("stack copy --yes shop shop-staging", "client ada can edit it");
    write_file(lab, "shop-staging_db", "echo trial > /data/row");
    team.run("stack copy --yes --accept unmasked --detach shop shop-staging");

    let read = "exec shop-staging_db busybox cat /data/row";
    wait_until("the copy", || Ok(team.try_run(read).is_ok_and(|row| row == "customer\n")));
    let assert_closed = || {
        assert!(row(lab, "staging.test").is_err());
        assert!(lab.fetch(lab.node(0).address(), 8082, "/row").is_err());
        assert_eq!(team.run("service ps -q --filter desired-state=running shop-staging_web"), "");
        developer.refuses("stack logs shop-staging", "shop-staging");
        assert!(developer.try_run(read).is_err());
    };
    assert_closed();
    write_file(lab, "shop-staging_db", "echo > /data/go");
    team.refuses("deploy --env staging", "mask");
    team.refuses("rollback --env staging", "closed with the unmasked data of shop");
    assert!(team.finish("overview").text().contains("stack shop-staging is closed"));
    assert_closed();

    team.write(".env.staging", "MASK='echo masked > /data/row'");
    team.run("deploy --env staging");
    assert_eq!(wait_ok("staging", || row(lab, "staging.test")), "masked\n");
    assert_eq!(wait_ok("its port", || lab.fetch(lab.node(0).address(), 8082, "/row")), "masked\n");
    assert_eq!(team.run("exec shop-staging_db busybox cat /conf/name"), "second");
    developer.run("stack history shop-staging");
    developer.write("compose.yaml", "name: shop\nservices: {web: {image: a, ports: ['81:80']}}");
    developer.write(".env.staging", "");
    developer.refuses("deploy --env staging", "the port 81/tcp of production");

    write_file(lab, "shop_db", "echo > /data/go; echo later > /data/other");
    team.run("stack copy --yes --accept unmasked shop shop-staging");
    // The trash has the data from before the first copy, and that copy, which may not be masked.
    let replaced = |user: &Laptop| user.run("volume trash").matches("replaced by").count();
    assert_eq!([replaced(team), replaced(&developer)], [2, 1]);
    assert_eq!(
        team.run("exec shop-staging_db busybox cat /data/row /data/other"),
        "masked\nlater\n"
    );
}

fn write_file(lab: &Lab, service: &str, command: &str) {
    let script = lab.node(0).finish(&format!("exec -i {service} busybox sh"), command);
    assert_eq!(script.code, 0, "{}", script.text());
}

fn row(lab: &Lab, host: &str) -> anyhow::Result<String> {
    lab.outside(|| Site::http(host).get(lab.node(0).address(), "/row", &[]))
}
