//! Named join tokens. Unlike the two permanent ones, they can have an expiry and a usage limit.

use std::time::Duration;

use identity::{JoinToken, RootBundle};
use types::NodeRole;
use types::access::NamedToken;

use crate::cluster::new_token;
use crate::{ControlApi, Error, Invalid, names, validate};

/// Maximum number of named tokens. They are in the cluster object, which each change rewrites.
const TOKENS_MAX: usize = 64;
/// Minimum validity of a token. A shorter one leaves no time to use it.
const EXPIRY_MIN: Duration = Duration::from_secs(1);

/// Default validity of a token for replacing a node.
const REPLACEMENT_EXPIRY: Duration = Duration::from_secs(24 * 3600);

/// Request for a join token.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct NewJoinToken {
    /// Name of the token. Generated if empty.
    pub name: String,
    /// Role that the token grants.
    pub role: NodeRole,
    /// Validity of the token. `None` means unlimited, or 24 hours if the token replaces a node.
    pub expires_in: Option<Duration>,
    /// Maximum number of nodes that can join, at least 1. Unlimited if `None`.
    pub uses_max: Option<u64>,
    /// ID, hostname or ID prefix of a node that the joining machine replaces. The token then has
    /// the role of this node and a single use.
    pub node: Option<String>,
}

/// A join token, as it is shown to users.
#[derive(Clone, Debug)]
pub struct JoinTokenView {
    pub name: String,
    /// The stored token. The digest in its text is that of the current root CA, even if the token
    /// was created under an earlier one.
    pub token: NamedToken,
    /// The reason why the token is no longer valid, if any.
    pub ended: Option<&'static str>,
}

impl ControlApi {
    /// Creates a named join token.
    ///
    /// # Errors
    /// Fails if the name is in use, a value is out of range, or the change cannot be committed.
    pub async fn create_join_token(&self, new: NewJoinToken) -> Result<JoinTokenView, Error> {
        let now = self.system.now();
        let name = match new.name.as_str() {
            // A name that is in use fails the request. The number makes that unlikely.
            "" => names::random_with_number(&mut self.system.random()),
            name => name.to_owned(),
        };
        validate::name("Name", &name)?;
        if new.uses_max == Some(0) {
            return Err(Invalid::new("Uses", "0 is not a valid limit: it must be 1 or more").into());
        }
        if let Some(expiry) = new.expires_in
            && expiry < EXPIRY_MIN
        {
            let problem = format!("{expiry:?} is too short: it must be {EXPIRY_MIN:?} or more");
            return Err(Invalid::new("Expires", problem).into());
        }
        let mut role = new.role;
        let mut uses_max = new.uses_max;
        let mut expires_in = new.expires_in;
        let replaced = new.node.as_deref().map(|key| self.get_node(key)).transpose()?;
        if let Some(view) = &replaced {
            role = view.node.spec.role;
            uses_max = Some(1);
            expires_in = expires_in.or(Some(REPLACEMENT_EXPIRY));
        }
        self.change_cluster(|cluster| {
            let token = NamedToken {
                role,
                token: new_token(&cluster.root_ca.cert_pem)?,
                created_at: now,
                expires_at: expires_in.map(|expiry| now.plus(expiry)),
                uses_max,
                uses: 0,
                node: replaced.as_ref().map(|view| view.node.id),
            };
            let tokens = &mut cluster.access.join_tokens;
            if tokens.contains_key(&name) {
                return Err(Error::Exists { what: "join token", name: name.clone() });
            }
            if tokens.len() >= TOKENS_MAX {
                // Expired and used-up tokens stay listed until their room is needed.
                tokens.retain(|_, token| token.ended(now).is_none());
            }
            if tokens.len() >= TOKENS_MAX {
                return Err(Error::Precondition(format!(
                    "the limit of {TOKENS_MAX} join tokens is reached: remove one first"
                )));
            }
            tokens.insert(name.clone(), token.clone());
            Ok(JoinTokenView { name: name.clone(), token, ended: None })
        })
        .await
    }

    /// Lists all named join tokens by name, without their text if the caller may not see it.
    pub fn list_join_tokens(&self) -> Result<Vec<JoinTokenView>, Error> {
        let cluster = self.stored_cluster()?;
        let now = self.system.now();
        let mut views = vec![];
        for (name, stored) in &cluster.access.join_tokens {
            let text = with_current_root(&stored.token, &cluster.root_ca.cert_pem)?;
            let token = NamedToken { token: self.redact_token(&text), ..stored.clone() };
            views.push(JoinTokenView { name: name.clone(), ended: token.ended(now), token });
        }
        Ok(views)
    }

    /// Revokes a named join token. Nodes that joined with it stay in the cluster.
    pub async fn remove_join_token(&self, name: &str) -> Result<(), Error> {
        self.change_cluster(|cluster| match cluster.access.join_tokens.remove(name) {
            Some(_) => Ok(()),
            None => Err(Error::Unknown { what: "join token", key: name.to_owned() }),
        })
        .await
    }
}

/// A token contains the digest of the root CA. Returns it with the same secret for the current CA.
fn with_current_root(token: &str, root_pem: &str) -> Result<String, Error> {
    let token_error = |error: &dyn std::fmt::Display| Error::Token(error.to_string());
    let bundle = RootBundle::from_pem(root_pem).map_err(|error| token_error(&error))?;
    let token: JoinToken = token.parse().map_err(|error| token_error(&error))?;
    Ok(token.with_bundle(&bundle).reveal().to_string())
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::testing::Fixture;

    const USES_MAX: u64 = 2;

    fn request(name: &str) -> NewJoinToken {
        NewJoinToken {
            name: name.to_owned(),
            role: NodeRole::Worker,
            expires_in: Some(Duration::from_secs(60)),
            uses_max: Some(USES_MAX),
            node: None,
        }
    }

    #[tokio::test]
    async fn token_for_a_replacement_has_the_role_of_its_node() {
        let fixture = Fixture::manager_with_workers(1).await;
        let nodes = fixture.api.list_nodes(&[]).unwrap().nodes;
        for view in nodes {
            let replacement = NewJoinToken {
                node: Some(view.node.id.to_string()),
                expires_in: None,
                ..request("")
            };
            let created = fixture.api.create_join_token(replacement).await.unwrap().token;
            assert_eq!(created.role, view.node.spec.role);
            assert_eq!(created.node, Some(view.node.id));
            assert_eq!(created.uses_max, Some(1));
            assert!(created.expires_at.is_some());
        }
        let unknown = NewJoinToken { node: Some("nowhere".to_owned()), ..request("") };
        let error = fixture.api.create_join_token(unknown).await.unwrap_err();
        assert!(error.to_string().contains("nowhere"), "{error}");
    }

    #[tokio::test]
    async fn tokens_are_created_listed_and_revoked() {
        let fixture = Fixture::single_manager().await;
        let created = fixture.api.create_join_token(request("batch")).await.unwrap();
        assert!(created.token.token.starts_with("SWMTKN-1-"));
        let listed = fixture.api.list_join_tokens().unwrap();
        assert_eq!(listed.len(), 1);
        assert_eq!(listed[0].token, created.token);
        let again = fixture.api.create_join_token(request("batch")).await;
        assert_eq!(again.unwrap_err().to_string(), "join token batch already exists");
        fixture.api.remove_join_token("batch").await.unwrap();
        let missing = fixture.api.remove_join_token("batch").await.unwrap_err();
        assert_eq!(missing.to_string(), "join token batch not found");
        assert!(fixture.api.list_join_tokens().unwrap().is_empty());
        let without_name = fixture.api.create_join_token(request("")).await.unwrap();
        assert!(!without_name.name.is_empty(), "a name is generated");
    }

    #[tokio::test]
    async fn values_out_of_range_are_rejected() {
        let fixture = Fixture::single_manager().await;
        for (invalid, expected) in [
            (request("no spaces"), "Name: "),
            (NewJoinToken { uses_max: Some(0), ..request("a") }, "Uses: 0 is not"),
            (
                NewJoinToken { expires_in: Some(Duration::ZERO), ..request("a") },
                "Expires: 0ns is too short",
            ),
        ] {
            let error = fixture.api.create_join_token(invalid).await.unwrap_err();
            assert!(error.to_string().contains(expected), "{error}");
        }
    }

    #[tokio::test]
    async fn used_up_tokens_make_room_at_the_limit() {
        let fixture = Fixture::single_manager().await;
        for number in 0..TOKENS_MAX {
            fixture.api.create_join_token(request(&format!("t{number}"))).await.unwrap();
        }
        let full = fixture.api.create_join_token(request("more")).await;
        assert!(matches!(full, Err(Error::Precondition(_))), "{full:?}");
        let use_up_first = |cluster: &mut types::Cluster| {
            cluster.access.join_tokens.get_mut("t0").unwrap().uses = USES_MAX;
            Ok(())
        };
        fixture.api.change_cluster(use_up_first).await.unwrap();
        fixture.api.create_join_token(request("more")).await.unwrap();
        let listed = fixture.api.list_join_tokens().unwrap();
        assert!(!listed.iter().any(|view| view.name == "t0"));
    }
}
