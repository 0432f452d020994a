//! How to reach S3: the environment over the AWS profile, never the command line, where other users could read it.
//!
//! Everything is checked here, because `object_store` panics on a value that fits no URL or header.

use std::collections::BTreeMap;
use std::io::ErrorKind;

use hyper::Uri;
use object_store::aws::{AmazonS3Builder, AmazonS3ConfigKey as Key};

use super::profile::{self, Profile};
use crate::failure::Failure;

/// What to do where something about the storage is missing.
pub const ADVICE: &str = "set AWS_ACCESS_KEY_ID and AWS_SECRET_ACCESS_KEY, or select a profile in ~/.aws with \
     AWS_PROFILE; AWS_REGION and AWS_ENDPOINT_URL select the endpoint";

/// Environment variables, trimmed: a Secret made from a file often ends in a newline. Empty ones count as unset.
pub struct Environment(BTreeMap<String, String>);

impl Environment {
    pub fn new<T: AsRef<str>>(variables: impl IntoIterator<Item = (T, T)>) -> Self {
        let trimmed = variables
            .into_iter()
            .map(|(name, value)| (name.as_ref().to_owned(), value.as_ref().trim().to_owned()));
        Self(trimmed.filter(|(_, value)| !value.is_empty()).collect())
    }

    pub fn of_process() -> Self {
        Self::new(
            std::env::vars_os()
                .filter_map(|(name, value)| name.into_string().ok().zip(value.into_string().ok())),
        )
    }

    /// The value of the first of these that is set.
    pub fn first(&self, names: &[&str]) -> Option<&str> {
        names.iter().find_map(|name| self.0.get(*name)).map(String::as_str)
    }

    fn has(&self, names: &[&str]) -> bool {
        names.iter().all(|name| self.0.contains_key(*name))
    }

    /// Whether it names keys or an identity that the platform gives. The metadata service of a cloud machine is never
    /// asked: on any other network its address is somebody else's.
    fn has_identity(&self) -> bool {
        self.has(&["AWS_ACCESS_KEY_ID"])
            || self.has(&["AWS_WEB_IDENTITY_TOKEN_FILE", "AWS_ROLE_ARN"])
            || self.has(&["AWS_CONTAINER_CREDENTIALS_RELATIVE_URI"])
            || self.has(&[
                "AWS_CONTAINER_CREDENTIALS_FULL_URI",
                "AWS_CONTAINER_AUTHORIZATION_TOKEN_FILE",
            ])
    }

    /// The text of one of the AWS files; empty if there is none.
    fn file(&self, variable: &str, name: &str) -> Result<String, Failure> {
        let usual = || self.first(&["HOME"]).map(|home| format!("{home}/.aws/{name}"));
        let path = self.first(&[variable]).map(str::to_owned).or_else(usual).unwrap_or_default();
        match std::fs::read(&path) {
            Ok(bytes) => Ok(String::from_utf8_lossy(&bytes).into_owned()),
            Err(error) if error.kind() == ErrorKind::NotFound => Ok(String::new()),
            // As under sudo, with the home directory of another user.
            Err(error) if self.has_identity() => {
                eprintln!("warning: {path} is ignored: {error}");
                Ok(String::new())
            }
            Err(error) => Err(Failure::usage(format!("{path} cannot be read: {error}"), ADVICE)),
        }
    }
}

/// The checked settings.
pub struct Settings {
    pub builder: AmazonS3Builder,
    /// File with the CAs to trust.
    pub ca_bundle: Option<String>,
}

impl Settings {
    /// # Errors
    /// There are no credentials, or a setting cannot be used. The message names the setting, never its value.
    pub fn load(environment: &Environment) -> Result<Self, Failure> {
        let named = environment.first(&["AWS_PROFILE", "AWS_DEFAULT_PROFILE"]);
        let name = named.unwrap_or("default");
        let config = environment.file("AWS_CONFIG_FILE", "config")?;
        let credentials = environment.file("AWS_SHARED_CREDENTIALS_FILE", "credentials")?;
        let has_endpoint = environment
            .first(&["AWS_ENDPOINT_URL_S3", "AWS_ENDPOINT_URL", "AWS_ENDPOINT"])
            .is_some();
        let profile = match profile::find(name, &config, &credentials) {
            // Requests that are meant for its endpoint would go to Amazon.
            None if name != "default" && !has_endpoint => {
                return Err(Failure::usage(
                    format!("AWS_PROFILE: there is no profile `{name}`"),
                    ADVICE,
                ));
            }
            profile => profile.unwrap_or_default(),
        };
        let mut builder = AmazonS3Builder::new();
        for (variable, value) in environment.0.iter().filter(|(name, _)| name.starts_with("AWS_")) {
            if let Ok(key) = variable.to_ascii_lowercase().parse() {
                builder = set(builder, key, variable, value)?;
            }
        }
        let mut inherited = vec![("region", Key::DefaultRegion)];
        if !has_endpoint {
            inherited
                .extend([("endpoint_url", Key::Endpoint), ("s3.endpoint_url", Key::S3Endpoint)]);
        }
        if !environment.has_identity() {
            check_keys(name, &profile)?;
            inherited.push(("aws_access_key_id", Key::AccessKeyId));
            inherited.push(("aws_secret_access_key", Key::SecretAccessKey));
            inherited.push(("aws_session_token", Key::Token));
        }
        for (setting, key) in inherited {
            if let Some(value) = profile.get(setting) {
                builder =
                    set(builder, key, &format!("{setting} of the AWS profile `{name}`"), value)?;
            }
        }
        let ca_bundle =
            environment.first(&["AWS_CA_BUNDLE"]).or(profile.get("ca_bundle").map(String::as_str));
        let ca_bundle = ca_bundle.or(environment.first(&["SSL_CERT_FILE"])).map(str::to_owned);
        Ok(Self { builder, ca_bundle })
    }
}

fn check_keys(name: &str, profile: &Profile) -> Result<(), Failure> {
    if profile.contains_key("aws_access_key_id") && profile.contains_key("aws_secret_access_key") {
        return Ok(());
    }
    let unsupported = ["role_arn", "credential_process", "sso_session", "sso_start_url"];
    Err(match unsupported.iter().find(|setting| profile.contains_key(**setting)) {
        Some(setting) => Failure::usage(
            format!("the AWS profile `{name}` uses {setting}, which is not supported"),
            "export its keys first: eval \"$(aws configure export-credentials --format env)\"",
        ),
        None => Failure::usage(
            format!(
                "no S3 credentials: AWS_ACCESS_KEY_ID is not set, and the profile `{name}` has \
                 no keys"
            ),
            ADVICE,
        ),
    })
}

fn set(
    builder: AmazonS3Builder,
    key: Key,
    setting: &str,
    value: &str,
) -> Result<AmazonS3Builder, Failure> {
    let (fits, form) = match key {
        Key::Endpoint | Key::S3Endpoint | Key::StsEndpoint | Key::ContainerCredentialsFullUri => {
            (is_url(value), "a URL such as https://s3.example.org or http://127.0.0.1:9000")
        }
        Key::Region | Key::DefaultRegion => (is_name(value), "a region such as eu-central-1"),
        Key::AccessKeyId | Key::Token => {
            (value.bytes().all(|byte| matches!(byte, b' '..=b'~')), "one line of ASCII")
        }
        _ => (!value.contains(char::is_control), "one line of text"),
    };
    match fits {
        true => Ok(builder.with_config(key, value)),
        false => {
            Err(Failure::usage(format!("{setting} must be {form}"), format!("correct {setting}")))
        }
    }
}

/// Whether a text can be the name of a bucket or a region.
pub fn is_name(text: &str) -> bool {
    text.bytes().all(|byte| byte.is_ascii_alphanumeric() || b"-._".contains(&byte))
}

/// `object_store` parses every URL with both libraries.
fn is_url(text: &str) -> bool {
    let is_http =
        text.parse::<Uri>().is_ok_and(|uri| matches!(uri.scheme_str(), Some("http" | "https")));
    is_http && url::Url::parse(text).is_ok() && !text.contains(['@', '?', '#'])
}

#[cfg(test)]
mod tests {
    use super::*;

    const CREDENTIALS: &str = "\u{feff}[default]\r\naws_access_key_id = a\r\naws_secret_access_key=b\n\n\
        [profile night]\n ; old=1\n aws_access_key_id=c\naws_secret_access_key = d=\naws_session_token = t\n[empty]\n";
    const CONFIG: &str = "[default]\nendpoint_url = http://own:9000 # mine\nca_bundle = ca.pem\n\
        [profile night]\nsts =\n  region = other\nregion=north\nservices = night\n\
        [services night]\ns3 =\n  endpoint_url = https://night\n[profile sso]\nsso_session = x\n";

    fn load(variables: &[(&str, &str)]) -> Result<String, String> {
        let dir = tempfile::tempdir().unwrap();
        std::fs::create_dir(dir.path().join(".aws")).unwrap();
        std::fs::write(dir.path().join(".aws/credentials"), CREDENTIALS).unwrap();
        std::fs::write(dir.path().join(".aws/config"), CONFIG).unwrap();
        let all = [&[("HOME", dir.path().to_str().unwrap())], variables].concat();
        let settings = Settings::load(&Environment::new(all)).map_err(|failure| failure.message)?;
        let keys = [
            Key::AccessKeyId,
            Key::SecretAccessKey,
            Key::Token,
            Key::Region,
            Key::Endpoint,
            Key::S3Endpoint,
        ];
        let values = keys.iter().filter_map(|key| settings.builder.get_config_value(key));
        Ok(values.chain(settings.ca_bundle).collect::<Vec<_>>().join(" "))
    }

    #[test]
    fn the_environment_wins_over_the_profile() {
        let night = ("AWS_PROFILE", "night");
        assert_eq!(load(&[]).unwrap(), "a b http://own:9000 ca.pem");
        assert_eq!(load(&[("AWS_ACCESS_KEY_ID", "x\n")]).unwrap(), "x http://own:9000 ca.pem");
        assert_eq!(load(&[night, ("AWS_REGION", "")]).unwrap(), "c d= t north https://night");
        let over =
            [night, ("AWS_DEFAULT_REGION", "south"), ("AWS_ENDPOINT_URL", "http://[::1]:1/")];
        assert_eq!(load(&over).unwrap(), "c d= t south http://[::1]:1/");
    }

    #[test]
    fn a_setting_that_cannot_be_used_is_named() {
        let urls = [
            "host:9000",
            "host",
            "http://a b",
            "http://",
            "ftp://a",
            "http://a:99999",
            "http://1.2.3.999",
        ];
        let others = [
            ("AWS_REGION", "eu west"),
            ("AWS_ACCESS_KEY_ID", "a\nb"),
            ("AWS_SESSION_TOKEN", "é"),
            ("AWS_PROFILE", "nigth"),
        ];
        for wrong in urls.map(|url| ("AWS_ENDPOINT_URL", url)).into_iter().chain(others) {
            assert!(load(&[wrong]).unwrap_err().starts_with(wrong.0), "{wrong:?}");
        }
        assert!(
            load(&[("AWS_PROFILE", "empty")])
                .unwrap_err()
                .contains("the profile `empty` has no keys")
        );
        assert!(load(&[("AWS_PROFILE", "sso")]).unwrap_err().contains("sso_session"));
        assert!(load(&[("HOME", "/none")]).is_err(), "and nobody else is asked");
    }
}
