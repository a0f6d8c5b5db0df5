//! Credentials from the shared AWS files, `~/.aws/credentials` and `~/.aws/config`.
//! `AWS_SHARED_CREDENTIALS_FILE` and `AWS_CONFIG_FILE` override the paths. `AWS_PROFILE` or
//! `AWS_DEFAULT_PROFILE` selects the profile; otherwise it is `default`.
//!
//! Only static keys and the region are supported. A profile that gets its credentials another way is refused,
//! because the server would otherwise run under a different identity than AWS's tools on the same machine.
//! Names and paths follow the AWS SDKs and Tools reference guide, "Shared config and credentials files".

use configparser::ini::{Ini, IniDefault};
use object_store::aws::AwsCredential;
use std::io::ErrorKind;
use std::path::PathBuf;

/// Settings whose presence shows that an AWS profile is meant to provide credentials.
const CREDENTIAL_KEYS: [&str; 9] = [
    "role_arn",
    "web_identity_token_file",
    "sso_session",
    "sso_start_url",
    "login_session",
    "credential_process",
    "credential_source",
    "aws_access_key_id",
    "aws_secret_access_key",
];

/// Looks up an environment variable.
pub(super) type Environment<'a> = &'a dyn Fn(&str) -> Option<String>;

/// The access keys and the region of an AWS profile.
#[derive(PartialEq, Eq)]
#[cfg_attr(test, derive(Debug))]
pub(super) struct Profile {
    pub(super) keys: AwsCredential,
    pub(super) region: Option<String>,
}

/// Reads the selected profile. Returns `None` if no profile is named and the default profile has no
/// credential settings.
///
/// # Errors
/// A file that cannot be read, a named profile without keys, or a profile with unsupported credentials.
pub(super) fn read(environment: Environment<'_>) -> Result<Option<Profile>, String> {
    let named_by = |variable| Some((variable, environment(variable).filter(|name| !name.is_empty())?));
    let named = named_by("AWS_PROFILE").or_else(|| named_by("AWS_DEFAULT_PROFILE"));
    let name = named.as_ref().map_or("default", |(_, name)| name);
    let (credentials, credentials_at) = file(environment, "AWS_SHARED_CREDENTIALS_FILE", "credentials")?;
    let (config, config_at) = file(environment, "AWS_CONFIG_FILE", "config")?;
    let long = format!("profile {name}");
    let get = |key: &str| {
        let of_config =
            || config.get(&long, key).or_else(|| config.get(name, key).filter(|_| name == "default"));
        credentials.get(name, key).or_else(of_config).filter(|value| !value.is_empty())
    };
    let keys = get("aws_access_key_id").zip(get("aws_secret_access_key"));
    // A profile with `role_arn` is refused: its keys only serve to assume that role, which is unsupported.
    if let Some((key_id, secret_key)) = keys.filter(|_| get("role_arn").is_none()) {
        let keys = AwsCredential { key_id, secret_key, token: get("aws_session_token") };
        return Ok(Some(Profile { keys, region: get("region") }));
    }
    let problem = match (CREDENTIAL_KEYS.into_iter().find(|key| get(key).is_some()), &named) {
        (None, None) => return Ok(None),
        (None, Some((variable, _))) => {
            format!("{variable} is '{name}', which has no aws_access_key_id and aws_secret_access_key")
        }
        (Some(key), _) if key.starts_with("aws_") => {
            format!("profile '{name}' has an incomplete access key pair (only {key} is set)")
        }
        (Some(key), _) => format!("profile '{name}' uses {key}, which is not supported,"),
    };
    Err(format!(
        "{problem} in {credentials_at} or {config_at}. Use a profile with only aws_access_key_id and aws_secret_access_key, keys in \
         the environment or a web identity. To use the machine's role, name no profile and set AWS_CONFIG_FILE and \
         AWS_SHARED_CREDENTIALS_FILE to /dev/null"
    ))
}

/// Parses the shared AWS credentials or config file and returns it with its path. A missing file counts as
/// empty.
#[allow(clippy::disallowed_methods)] // a small file outside the data directory
fn file(environment: Environment<'_>, variable: &str, name: &str) -> Result<(Ini, String), String> {
    let mut sections = Ini::new_from_defaults(of_aws());
    let home = || environment("HOME").map(|home| PathBuf::from(home).join(".aws").join(name));
    let Some(path) = environment(variable).filter(|path| !path.is_empty()).map(PathBuf::from).or_else(home)
    else {
        return Ok((sections, format!("~/.aws/{name}")));
    };
    let shown = path.display().to_string();
    match std::fs::read_to_string(&path) {
        // Drop the parser's message: it quotes the line, which may hold a secret.
        Ok(text) => sections.read(text).map_err(|_| format!("{shown} is not a valid AWS profile file"))?,
        Err(error) if error.kind() == ErrorKind::NotFound => Default::default(),
        Err(error) => {
            return Err(format!("{shown} cannot be read: {error}; make it readable for the server"));
        }
    };
    Ok((sections, shown))
}

/// The INI dialect of AWS's tools: case-sensitive names, and no inline comments.
fn of_aws() -> IniDefault {
    let mut rules = IniDefault::default();
    rules.case_sensitive = true;
    rules.delimiters = vec!['='];
    rules.comment_symbols = vec!['#', ';'];
    rules.inline_comment_symbols = Some(Vec::new());
    // `[default]` is an ordinary section, not a fallback for the others.
    rules.default_section = String::new();
    rules
}

#[cfg(test)]
mod tests {
    use super::*;

    struct Machine(tempfile::TempDir);

    impl Machine {
        #[allow(clippy::disallowed_methods)] // files of a test
        fn new(credentials: &str, config: &str) -> Self {
            let home = tempfile::tempdir().unwrap();
            std::fs::create_dir(home.path().join(".aws")).unwrap();
            for (name, text) in [("credentials", credentials), ("config", config)] {
                std::fs::write(home.path().join(".aws").join(name), text).unwrap();
            }
            Self(home)
        }

        fn read(&self, profile: Option<&str>) -> Result<Option<Profile>, String> {
            let home = self.0.path().to_str().unwrap().to_owned();
            read(&|name| match name {
                "HOME" => Some(home.clone()),
                "AWS_PROFILE" => profile.map(str::to_owned),
                _ => None,
            })
        }
    }

    fn keys(key_id: &str, secret: &str, token: Option<&str>, region: Option<&str>) -> Profile {
        let owned = |text: Option<&str>| text.map(str::to_owned);
        let keys = AwsCredential { key_id: key_id.into(), secret_key: secret.into(), token: owned(token) };
        Profile { keys, region: owned(region) }
    }

    #[test]
    fn a_profile_is_put_together_from_both_files() {
        let machine = Machine::new(
            "# keys\n[default]\naws_access_key_id = A\naws_secret_access_key=s/+=#;x\n\n[Team]\naws_access_key_id=B\naws_secret_access_key = t\naws_session_token = u\n",
            "[default]\nregion = eu-central-1\n[profile Team]\nregion=us-east-2\ns3 =\n  addressing_style = path\n[profile conf]\naws_access_key_id=C\naws_secret_access_key=v\n",
        );
        assert_eq!(machine.read(None), Ok(Some(keys("A", "s/+=#;x", None, Some("eu-central-1")))));
        assert_eq!(machine.read(Some("Team")), Ok(Some(keys("B", "t", Some("u"), Some("us-east-2")))));
        assert_eq!(machine.read(Some("conf")), Ok(Some(keys("C", "v", None, None))));
        let refused = machine.read(Some("team")).unwrap_err();
        assert!(refused.starts_with("AWS_PROFILE is 'team', which has no aws_access_key_id"), "{refused}");
    }

    #[test]
    fn missing_credentials_are_an_error_only_for_a_named_profile() {
        let machine = Machine::new("", "[default]\nregion = x\n[profile other]\nrole_arn = arn\n");
        assert_eq!(machine.read(None), Ok(None));
        assert!(machine.read(Some("default")).unwrap_err().contains("has no aws_access_key_id"));
        assert_eq!(read(&|_| None), Ok(None));
        assert_eq!(read(&|name| (name == "HOME").then(|| "/nowhere".into())), Ok(None));
    }

    #[test]
    fn a_default_profile_with_unsupported_credentials_is_refused() {
        for key in CREDENTIAL_KEYS {
            let section = format!("[default]\n{key} = hidden\n");
            for machine in [Machine::new("", &section), Machine::new(&section, "")] {
                let refused = machine.read(None).unwrap_err();
                let problem = refused.split(" in /").next().unwrap();
                assert!(problem.contains(key) && !refused.contains("hidden"), "{refused}");
            }
        }
        let keys = "[default]\naws_access_key_id = A\naws_secret_access_key = s\n";
        let assumes = Machine::new(keys, "[default]\nrole_arn = arn\nsource_profile = default\n");
        assert!(assumes.read(None).unwrap_err().contains("uses role_arn"));
        let legacy = read(&|name| (name == "AWS_DEFAULT_PROFILE").then(|| "team".into())).unwrap_err();
        assert!(legacy.starts_with("AWS_DEFAULT_PROFILE is 'team'"), "{legacy}");
    }

    #[test]
    fn a_malformed_file_is_rejected_without_quoting_it() {
        let machine = Machine::new("[default\nsecret\n", "");
        let refused = machine.read(None).unwrap_err();
        assert!(refused.ends_with("credentials is not a valid AWS profile file"), "{refused}");
        assert!(!refused.contains("secret"), "{refused}");
    }
}
