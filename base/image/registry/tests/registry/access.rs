//! Tests of passwords, tokens and logins.
//!
//! `add_fault` takes effects, such as `cut=N` (disconnect after N bytes), and conditions, such as
//! `on=ENDPOINT` or `times=N`: see `test_registry::Fault`. Rights are `USER=REPOSITORY:ACTIONS`.
//! A `Fixture` is a registry with the image `test/web`, and a client. `alice` is a valid user.

use http::{Method, StatusCode};
use registry::{Credentials, Error};
use test_registry::{Auth, Endpoint, Registry, Settings};

use crate::{Fixture, REPOSITORY, alice};

/// Settings with which everyone may pull `test/*`.
fn public_pulls(auth: Auth) -> Settings {
    let rights = vec!["anonymous=test/*:pull".parse().unwrap()];
    Settings { auth, rights, ..Settings::default() }
}

fn with_password(password: &str) -> Credentials {
    Credentials::Password { username: "alice".to_owned(), password: password.to_owned() }
}

#[tokio::test]
async fn one_token_is_enough_for_a_pull() {
    for credentials in [None, Some(alice())] {
        let fixture = Fixture::with(public_pulls(Auth::Bearer)).await;
        let credentials = credentials.as_ref();
        let layer = fixture.pull(credentials).await.unwrap();
        assert_eq!(layer, fixture.content);
        fixture.pull(credentials).await.expect("a second pull reuses the token");
        let requests = fixture.requests(Endpoint::Token);
        assert_eq!(requests.len(), 1);
        assert_eq!(requests[0].has_credentials(), credentials.is_some());
        let scope = requests[0].query("scope");
        assert_eq!(scope, Some(format!("repository:{REPOSITORY}:pull")));
    }
}

#[tokio::test]
async fn simultaneous_requests_share_a_token() {
    let fixture = Fixture::with(public_pulls(Auth::Bearer)).await;
    let resolve = || fixture.client.resolve(&fixture.image, None);
    tokio::try_join!(resolve(), resolve(), resolve()).unwrap();
    assert_eq!(fixture.requests(Endpoint::Token).len(), 1);
}

#[tokio::test]
async fn token_servers_may_omit_fields_or_fail_briefly() {
    for fault in [
        "no-field=token",
        "no-field=access_token",
        "no-field=expires_in",
        "status=503 times=2",
        "reset times=2",
    ] {
        let fixture = Fixture::with(public_pulls(Auth::Bearer)).await;
        fixture.registry.add_fault(&format!("{fault} on=token"));
        let layer = fixture.pull(Some(&alice())).await.expect(fault);
        assert!(layer == fixture.content, "{fault}");
    }
}

#[tokio::test]
async fn tokens_are_renewed_during_a_download() {
    let fixture = Fixture::with(public_pulls(Auth::Bearer)).await;
    fixture.pull(Some(&alice())).await.unwrap();
    // The token expires early in the layer of 1.6 MB, so the request that resumes is refused.
    fixture.registry.add_fault("cut=300000 on=blob times=1");
    let credentials = alice();
    let mut download = fixture.client.download(&fixture.image, &fixture.layer, Some(&credentials));
    let mut content = Vec::new();
    while let Some(bytes) = download.chunk().await.unwrap() {
        if content.is_empty() {
            fixture.registry.expire_tokens();
        }
        content.extend_from_slice(&bytes);
    }
    assert_eq!(content, fixture.content);
    assert_eq!(fixture.requests(Endpoint::Token).len(), 2);
}

#[tokio::test]
async fn tokens_are_renewed_before_they_expire() {
    let fixture = Fixture::with(public_pulls(Auth::Bearer)).await;
    fixture.pull(None).await.unwrap();
    // The client renews a token after 75% of its lifetime. Only a paused clock can be advanced.
    tokio::time::pause();
    tokio::time::advance(Settings::default().token_lifetime.mul_f64(0.8)).await;
    tokio::time::resume();
    fixture.pull(None).await.unwrap();
    assert_eq!(fixture.requests(Endpoint::Token).len(), 2);
    let requests = fixture.registry.requests().into_iter();
    let refused = requests.filter(|request| request.status == Some(StatusCode::UNAUTHORIZED));
    assert_eq!(refused.count(), 1, "only the first request has no token");
}

#[tokio::test]
async fn refused_credentials_are_reported() {
    for auth in [Auth::Basic, Auth::Bearer] {
        let fixture = Fixture::with(public_pulls(auth)).await;
        let error = fixture.pull(Some(&with_password("wrong"))).await.unwrap_err();
        assert!(error.is_denied(), "{error:?}");
        assert!(!format!("{error:?}").contains("wrong"), "no password in {error:?}");
        // Some registries lock an account at the third failed attempt.
        let requests = fixture.registry.requests();
        let attempts = requests.iter().filter(|request| request.has_credentials());
        assert!(attempts.count() <= 2, "{requests:#?}");
    }
}

#[tokio::test]
async fn missing_rights_are_reported() {
    for auth in [Auth::Basic, Auth::Bearer] {
        let no_actions = vec!["*=test/*:".parse().unwrap()]; // For every user.
        let fixture =
            Fixture::with(Settings { auth, rights: no_actions, ..Settings::default() }).await;
        for credentials in [None, Some(alice())] {
            let error = fixture.pull(credentials.as_ref()).await.unwrap_err();
            assert!(matches!(error, Error::Denied { .. }), "{error:?}");
        }
        // A denial is not retried, so each of the two pulls needs at most five requests.
        assert!(fixture.registry.requests().len() <= 10);
    }
}

#[tokio::test]
async fn basic_registries_receive_the_password_after_a_challenge() {
    let fixture = Fixture::with(public_pulls(Auth::Basic)).await;
    assert_eq!(fixture.pull(Some(&alice())).await.unwrap(), fixture.content);
    assert!(!fixture.registry.requests()[0].has_credentials());
    // If the response to the manifest has no challenge, the client finds it at `/v2/`.
    let fixture = Fixture::with(public_pulls(Auth::Basic)).await;
    fixture.registry.add_fault("no-header=www-authenticate on=manifest");
    assert_eq!(fixture.pull(Some(&alice())).await.unwrap(), fixture.content);
}

#[tokio::test]
async fn open_registries_receive_no_password() {
    let fixture = Fixture::new().await;
    fixture.pull(Some(&alice())).await.unwrap();
    let requests = fixture.registry.requests();
    assert!(!requests.iter().any(|request| request.has_credentials()));
}

#[tokio::test]
async fn other_hosts_cannot_request_the_password() {
    // The realms are a server at another IP address, an unsupported URL and an empty one.
    let thief =
        Registry::start(Settings { listen: ([127, 0, 0, 2], 0).into(), ..Settings::default() })
            .await
            .unwrap();
    for realm in [format!("http://{}/token", thief.host()), "ftp://x".to_owned(), String::new()] {
        let settings = Settings { realm: Some(realm.clone()), ..public_pulls(Auth::Bearer) };
        let fixture = Fixture::with(settings).await;
        let error = fixture.pull(Some(&alice())).await.unwrap_err();
        assert!(!error.is_unavailable(), "{realm}: the error must be final: {error:?}");
        assert!(thief.requests().is_empty(), "{realm}");
    }
}

#[tokio::test]
async fn the_storage_cannot_request_the_password() {
    let thief = Registry::start(Settings::default()).await.unwrap();
    let fixture = Fixture::new().await;
    // Blobs are redirected to a storage server, which demands a token from the thief. The thief has
    // the IP address of the registry, but another port.
    fixture.registry.add_fault("redirect on=blob");
    fixture.registry.add_fault(&format!(
        "status=401 header=www-authenticate:Bearer%20realm=http://{}/token on=storage",
        thief.host()
    ));
    let error = fixture.download(Some(&alice())).await.unwrap_err();
    assert!(error.is_denied(), "{error:?}");
    assert!(thief.requests().is_empty());
}

#[tokio::test]
async fn a_login_returns_an_identity_token_and_refuses_wrong_credentials() {
    let fixture = Fixture::with(public_pulls(Auth::Bearer)).await;
    let host = fixture.registry.host();
    let token = fixture.client.login(&host, &alice()).await.unwrap();
    assert!(matches!(&token, Credentials::IdentityToken { username, .. } if username == "alice"));
    assert_eq!(fixture.pull(Some(&token)).await.unwrap(), fixture.content);
    let token_request = fixture.requests(Endpoint::Token).pop().unwrap();
    assert_eq!(token_request.method, Method::POST);
    assert!(!token_request.has_credentials(), "an identity token is not a password");

    let error = fixture.client.login(&host, &with_password("wrong")).await.unwrap_err();
    assert!(matches!(error, Error::InvalidCredentials { .. }), "{error:?}");
    let revoked =
        Credentials::IdentityToken { username: "alice".to_owned(), token: "revoked".to_owned() };
    assert!(fixture.client.login(&host, &revoked).await.unwrap_err().is_denied());
    assert!(fixture.pull(Some(&revoked)).await.unwrap_err().is_denied());
}

#[tokio::test]
async fn a_login_without_tokens_returns_the_password() {
    for auth in [Auth::None, Auth::Basic] {
        let fixture = Fixture::with(Settings { auth, ..Settings::default() }).await;
        let host = fixture.registry.host();
        let to_store = fixture.client.login(&host, &alice()).await.unwrap();
        assert_eq!(to_store, alice());
        let wrong = fixture.client.login(&host, &with_password("wrong")).await;
        assert_eq!(wrong.is_err(), auth == Auth::Basic);
    }
}
