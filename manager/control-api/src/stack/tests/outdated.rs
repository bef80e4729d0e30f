//! Tests of updates without files.

use test_registry::{Auth, Registry, Settings, TestImage};
use types::stack::{ComposeOptions, STACK_IMAGE_LABEL};

use super::*;

fn image(volumes: &[&str]) -> TestImage {
    let paths = volumes.iter().map(|path| ((*path).to_owned(), serde_json::json!({})));
    TestImage::new().config("Volumes", serde_json::Map::from_iter(paths))
}

async fn swarm() -> Fixture {
    let mut fixture = super::rules::swarm().await;
    let client = registry::Client::new(registry::Options::default());
    fixture.api = fixture.api.with_registry(Some(client));
    fixture
}

/// The stack [`shop`] with Compose's rules, and these images for `web` and `db`.
fn files(fixture: &Fixture, images: [String; 2]) -> StackSpec {
    let mut spec = shop(fixture, "a", "1");
    for (service, image) in spec.services.iter_mut().zip(images) {
        Arc::make_mut(&mut service.task).compose = Some(ComposeOptions::default());
        container(service).image = image.as_str().into();
        service.labels.insert(STACK_IMAGE_LABEL.to_owned(), image);
    }
    spec
}

/// The outdated services, each with a `?` if its lookup has failed.
async fn outdated(fixture: &Fixture) -> Vec<String> {
    let images = fixture.api.outdated_images("shop", BTreeMap::new()).await.unwrap();
    let describe = |image: &OutdatedImage| {
        format!("{}{}", image.service.spec.name, if image.latest.is_ok() { "" } else { "?" })
    };
    images.iter().map(describe).collect()
}

async fn update(fixture: &Fixture) -> Result<Vec<String>, Error> {
    let spec = StackSpec { name: "shop".into(), ..StackSpec::default() };
    let request = DeployStack { spec, ..DeployStack::default() };
    fixture.api.update_stack_images(request).await.map(with_signs)
}

#[tokio::test]
async fn update_is_a_deployment_after_which_the_files_change_nothing() {
    let server = Registry::start(Settings::default()).await.unwrap();
    let first = server.push("web", "1", &image(&["/b"]));
    let fixture = swarm().await;
    let tag = format!("{}/web:1", server.host());
    let spec = || files(&fixture, [tag.clone(), format!("{tag}@{first}")]);
    let commit = Some(Commit { hash: "a".repeat(40), has_changes: false });
    let request = DeployStack { spec: spec(), commit: commit.clone(), ..DeployStack::default() };
    fixture.api.deploy_stack(request).await.unwrap();
    assert!(outdated(&fixture).await.is_empty());
    assert_eq!(update(&fixture).await.unwrap(), ["=shop_db", "=shop_web"]);

    let second = server.push("web", "1", &image(&["/a", "/b"]));
    assert_eq!(outdated(&fixture).await, ["shop_web"], "the files pin the image of db");
    assert_eq!(update(&fixture).await.unwrap(), ["=shop_db", "~shop_web"]);
    let image_of_web = || stored_service(&fixture, "shop_web").spec.task.container.image.clone();
    assert_eq!(image_of_web().to_string(), format!("{tag}@{second}"));
    assert!(outdated(&fixture).await.is_empty());
    let history = fixture.api.stack_history("shop").unwrap();
    assert_eq!((history.len(), &history[1].commit), (2, &commit));

    let again = deploy(&fixture, spec()).await;
    assert!(again.iter().all(|line| line.starts_with('=')), "{again:?}");
    roll_back(&fixture, Some(1)).await.unwrap();
    assert_eq!(image_of_web().to_string(), format!("{tag}@{first}"));
}

#[tokio::test]
async fn image_that_is_always_pulled_needs_its_registry() {
    let server = Registry::start(Settings::default()).await.unwrap();
    server.push("web", "1", &image(&[]));
    let fixture = swarm().await;
    let tag = format!("{}/web:1", server.host());
    let request = |pulled: &str| DeployStack {
        spec: files(&fixture, [tag.clone(), tag.clone()]),
        pulled_images: [pulled.to_owned()].into(),
        ..DeployStack::default()
    };
    fixture.api.deploy_stack(request("shop_web")).await.unwrap();
    server.add_fault("status=503 on=manifest");
    fixture.api.deploy_stack(request("none")).await.unwrap();
    let refusal = fixture.api.deploy_stack(request("shop_web")).await.unwrap_err();
    let is_about_web = |problems: &[crate::ObjectProblem]| matches!(problems, [only] if only.name == "shop_web" && only.problem.contains("cannot look up"));
    assert!(matches!(&refusal, Error::Objects(problems) if is_about_web(problems)), "{refusal}");
}

#[tokio::test]
async fn stored_login_is_used_and_a_failed_lookup_updates_nothing() {
    let users = vec![("anna".to_owned(), "secret".to_owned())];
    let settings = Settings { auth: Auth::Basic, users, ..Settings::default() };
    let private = Registry::start(settings).await.unwrap();
    let public = Registry::start(Settings::default()).await.unwrap();
    private.push("web", "1", &image(&[]));
    public.push("db", "1", &image(&[]));
    let fixture = swarm().await;
    let login =
        registry::Credentials::Password { username: "anna".into(), password: "secret".into() };
    let json = Plain::new(serde_json::to_vec(&login).unwrap());
    let sealed = fixture.api.seal_key().seal(seal::CREDENTIALS_CONTEXT.as_bytes(), json).unwrap();
    let images = [format!("{}/web:1", private.host()), format!("{}/db:1", public.host())];
    let request = DeployStack {
        spec: files(&fixture, images),
        credentials: BTreeMap::from([(private.host(), sealed)]),
        store_credentials: true,
        ..DeployStack::default()
    };
    fixture.api.deploy_stack(request).await.unwrap();

    private.push("web", "1", &image(&["/a"]));
    public.add_fault("status=404 on=manifest");
    assert_eq!(outdated(&fixture).await, ["shop_db?", "shop_web"]);
    let version = fixture.store.state().version();
    assert!(matches!(update(&fixture).await, Err(Error::Objects(_))));
    assert_eq!(fixture.store.state().version(), version);
    public.clear_faults();
    assert_eq!(update(&fixture).await.unwrap(), ["=shop_db", "~shop_web"]);
}

#[tokio::test]
async fn tag_only_moves_with_the_image_of_the_nodes_and_costs_no_download() {
    let server = Registry::start(Settings::default()).await.unwrap();
    let push = |own: &str, other: &str| {
        let images = [
            image(&[own]).platform("linux", "amd64", ""),
            image(&[other]).platform("linux", "s390x", ""),
        ];
        server.push_index("web", "1", &images);
    };
    push("/a", "/a");
    let fixture = swarm().await;
    let platform = types::Platform::new("linux", "x86_64");
    super::rules::describe(&fixture, "n1", |node| node.platform = platform).await;
    let tag = format!("{}/web:1", server.host());
    let spec = || files(&fixture, [tag.clone(), tag.clone()]);
    deploy(&fixture, spec()).await;
    server.clear_requests();
    assert!(outdated(&fixture).await.is_empty());
    let methods = Vec::from_iter(server.requests().into_iter().map(|request| request.method));
    assert_eq!(methods, [http::Method::HEAD]);

    push("/a", "/b");
    assert!(outdated(&fixture).await.is_empty());
    server.clear_requests();
    let again = deploy(&fixture, spec()).await;
    assert!(again.iter().all(|line| line.starts_with('=')), "{again:?}");
    assert!(server.requests().iter().all(|request| request.method == http::Method::HEAD));

    push("/b", "/b");
    assert_eq!(outdated(&fixture).await, ["shop_db", "shop_web"]);
}
