//! Tokens of an OpenID Connect issuer on a loopback port.

use super::*;
use axum::http::StatusCode;
use axum::routing::get;
use axum::{Json, Router};
use jsonwebtoken::jwk::Jwk;
use jsonwebtoken::{Algorithm, Header};
use parking_lot::Mutex;
use serde_json::{Value, json};
use std::time::Duration;

#[derive(Default)]
struct State {
    /// The published keys. `None` makes the issuer fail.
    keys: Option<Vec<Value>>,
    fetches: usize,
}

struct Issuer {
    url: String,
    state: Arc<Mutex<State>>,
}

impl Issuer {
    async fn start() -> Self {
        let listener = tokio::net::TcpListener::bind("127.0.0.1:0").await.unwrap();
        let url = format!("http://{}/realm", listener.local_addr().unwrap());
        let state = Arc::<Mutex<State>>::default();
        let discovery = json!({ "issuer": url, "jwks_uri": format!("{url}/keys") });
        let shared = state.clone();
        let keys = async move || {
            let mut state = shared.lock();
            state.fetches += 1;
            state.keys.as_ref().map(|keys| Json(json!({ "keys": keys }))).ok_or(StatusCode::BAD_GATEWAY)
        };
        let router = Router::new()
            .route("/realm/.well-known/openid-configuration", get(async move || Json(discovery)))
            .route("/realm/keys", get(keys));
        tokio::spawn(axum::serve(listener, router).into_future());
        Self { url, state }
    }

    fn publish(&self, keys: &[(&str, &EncodingKey, Algorithm)]) {
        let jwk = |(id, key, algorithm): &(&str, &EncodingKey, Algorithm)| {
            let mut jwk = Jwk::from_encoding_key(key, *algorithm).unwrap();
            jwk.common.key_id = Some((*id).to_owned());
            json!(jwk)
        };
        self.state.lock().keys = Some(keys.iter().map(jwk).chain([json!({ "kty": "future" })]).collect());
    }

    fn config(&self) -> Config {
        Config {
            oidc_issuers: vec![self.url.clone()],
            oidc_audiences: vec!["geminga".into()],
            ..Config::default()
        }
    }

    fn claims(&self) -> Value {
        json!({ "iss": self.url, "aud": "geminga", "sub": "alice", "exp": NOW + 3600 })
    }
}

fn sign(claims: &Value, (id, key, algorithm): (&str, &EncodingKey, Algorithm)) -> String {
    jsonwebtoken::encode(&Header { kid: Some(id.to_owned()), ..Header::new(algorithm) }, claims, key).unwrap()
}

#[tokio::test]
async fn keys_are_discovered_cached_and_rotated() {
    let fixture = Fixture::new();
    let issuer = Issuer::start().await;
    let old = p256().1;
    let new = p256().1;
    let old = ("old", &old, Algorithm::ES256);
    let new = ("new", &new, Algorithm::ES256);
    let methods = fixture.load(issuer.config());
    let [old_token, new_token] = [old, new].map(|key| sign(&issuer.claims(), key));
    let accepts = async |token: &str| role_of_token(&methods, token).await.is_ok();
    issuer.publish(&[old]);
    assert!(accepts(&old_token).await && accepts(&old_token).await && !accepts(&new_token).await);
    assert_eq!(issuer.state.lock().fetches, 1, "an unknown key id caused another fetch at once");

    issuer.publish(&[old, new]);
    fixture.clock.advance(Duration::from_secs(2));
    assert!(accepts(&new_token).await && accepts(&old_token).await);

    let version = methods.version();
    issuer.publish(&[new]);
    fixture.clock.advance(Duration::from_secs(300));
    assert!(!accepts(&old_token).await && accepts(&new_token).await);
    assert_ne!(methods.version(), version);
}

#[tokio::test]
async fn an_outage_of_the_issuer_is_retryable_and_known_keys_keep_working() {
    let fixture = Fixture::new();
    let issuer = Issuer::start().await;
    let key = p256().1;
    let methods = fixture.load(issuer.config());
    let key = ("key", &key, Algorithm::ES256);
    let token = sign(&issuer.claims(), key);
    assert!(matches!(role_of_token(&methods, &token).await, Err(AuthError::Unavailable(_))));
    issuer.publish(&[key]);
    for _ in 0..2 {
        fixture.clock.advance(Duration::from_secs(300));
        assert_eq!(role_of_token(&methods, &token).await.unwrap(), "alice");
        issuer.state.lock().keys = None;
    }
}

#[tokio::test]
async fn other_issuers_audiences_and_symmetric_keys_are_refused() {
    let fixture = Fixture::new();
    let issuer = Issuer::start().await;
    let other = Issuer::start().await;
    let key = p256().1;
    let secret = EncodingKey::from_secret(&[7; 32]).unwrap();
    let key = ("key", &key, Algorithm::ES256);
    let secret = ("secret", &secret, Algorithm::HS256);
    issuer.publish(&[key, secret]);
    other.publish(&[key]);
    let methods = fixture.load(issuer.config());
    let changed = |claim: &str, value: Option<Value>| {
        let mut claims = issuer.claims();
        claims.as_object_mut().unwrap().remove(claim);
        claims.as_object_mut().unwrap().extend(value.map(|value| (claim.to_owned(), value)));
        sign(&claims, key)
    };
    for token in [
        sign(&other.claims(), key),
        sign(&issuer.claims(), secret),
        changed("aud", Some(json!("other"))),
        changed("aud", None),
        changed("exp", None),
    ] {
        assert!(matches!(role_of_token(&methods, &token).await, Err(AuthError::Refused(_))), "{token}");
    }
    assert_eq!(other.state.lock().fetches, 0);
}
