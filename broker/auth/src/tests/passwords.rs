//! Passwords in an htpasswd file.

use super::*;
use proptest::prelude::*;
use proptest::test_runner::RngSeed;

/// The output of `openssl passwd -apr1 -salt geminga1 'old:pass'`.
const APACHE_MD5: &str = "$apr1$geminga1$igwL4HNYW9D9xlDPYHN/H1";

fn with_file(fixture: &Fixture, contents: &str) -> Result<Arc<dyn Authenticator>, String> {
    fixture.try_load(Config { htpasswd_file: fixture.file("htpasswd", contents), ..Config::default() })
}

#[tokio::test]
async fn a_wrong_password_and_an_unknown_user_get_the_same_error() {
    let fixture = Fixture::new();
    let bcrypt = bcrypt::hash("secret", 4).unwrap();
    let methods =
        with_file(&fixture, &format!("\u{feff}# users\r\nalice:{bcrypt}\r\n\r\nbob:{APACHE_MD5}")).unwrap();
    let login = async |text: &str| role(&methods, Credentials::Password(text.into())).await;
    // The second round is answered from the digests of the first.
    for _ in 0..2 {
        assert_eq!(login("alice:secret").await.unwrap(), "alice");
        assert_eq!(login("bob:old:pass").await.unwrap(), "bob");
        for wrong in ["alice:Secret", "alice:", "bob:secret", "eve:secret", "Alice:secret", ":secret"] {
            assert_eq!(login(wrong).await, Err(AuthError::Refused("wrong user name or password")), "{wrong}");
        }
    }
    assert!(login(&format!("alice:secret{}", " ".repeat(2000))).await.is_err());
}

#[test]
fn an_invalid_line_is_named_without_its_contents() {
    for contents in ["\nalice:canary", "\ncanary", &format!("bob:{APACHE_MD5}\nbob:{APACHE_MD5}")] {
        let error = with_file(&Fixture::new(), contents).err().unwrap();
        assert!(error.contains("line 2") && !error.contains("canary"), "{error}");
    }
}

proptest! {
    #![proptest_config(ProptestConfig { rng_seed: RngSeed::Fixed(1), cases: 64, ..ProptestConfig::default() })]

    #[test]
    fn a_truncated_hash_is_refused_at_start(hash in r"(\$apr1\$|\$2y\$04\$)?\PC{0,20}") {
        let contents = format!("alice:{hash}");
        prop_assert!(with_file(&Fixture::new(), &contents).is_err());
    }
}
