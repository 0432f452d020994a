//! S3 settings. They come from the environment, then the AWS profile, but never from the command
//! line, where other users could read them.
//!
//! All values are validated here, because `object_store` panics on a value that is invalid in a URL
//! or header.

use std::collections::BTreeMap;
use std::io::ErrorKind;

use hyper::Uri;
use object_store::aws::{AmazonS3Builder, AmazonS3ConfigKey as Key, Checksum};

use super::profile::{self, Profile};
use crate::failure::Failure;

pub const ADVICE: &str = "set AWS_ACCESS_KEY_ID and AWS_SECRET_ACCESS_KEY, or select a profile in ~/.aws with \
     AWS_PROFILE; AWS_REGION and AWS_ENDPOINT_URL select the endpoint";

/// Environment variables. Values are trimmed, because a Kubernetes Secret created from a file often
/// ends in a newline. Empty values count as unset.
pub struct Environment(BTreeMap<String, String>);

impl Environment {
    pub fn new<T: AsRef<str>>(variables: impl IntoIterator<Item = (T, T)>) -> Self {
        let trimmed = variables
            .into_iter()
            .map(|(name, value)| (name.as_ref().to_owned(), value.as_ref().trim().to_owned()));
        Self(trimmed.filter(|(_, value)| !value.is_empty()).collect())
    }

    pub fn from_process() -> Self {
        Self::new(
            std::env::vars_os()
                .filter_map(|(name, value)| name.into_string().ok().zip(value.into_string().ok())),
        )
    }

    /// Returns the value of the first variable in `names` that is set.
    pub fn first(&self, names: &[&str]) -> Option<&str> {
        names.iter().find_map(|name| self.0.get(*name)).map(String::as_str)
    }

    fn has(&self, names: &[&str]) -> bool {
        names.iter().all(|name| self.0.contains_key(*name))
    }

    /// Returns whether the environment provides access keys or a platform identity. The cloud
    /// metadata service is never queried, because outside a cloud any host could have its address.
    fn has_identity(&self) -> bool {
        self.has(&["AWS_ACCESS_KEY_ID"])
            || self.has(&["AWS_WEB_IDENTITY_TOKEN_FILE", "AWS_ROLE_ARN"])
            || self.has(&["AWS_CONTAINER_CREDENTIALS_RELATIVE_URI"])
            || self.has(&[
                "AWS_CONTAINER_CREDENTIALS_FULL_URI",
                "AWS_CONTAINER_AUTHORIZATION_TOKEN_FILE",
            ])
    }

    /// Explains a lack of credentials by a platform identity that is only partly usable.
    fn explain(&self, failure: Failure) -> Failure {
        match self.has(&["AWS_CONTAINER_CREDENTIALS_FULL_URI"]) {
            true => Failure::usage(
                "AWS_CONTAINER_CREDENTIALS_FULL_URI needs its token in a file; \
                 AWS_CONTAINER_AUTHORIZATION_TOKEN is not supported",
                "write the token to a file, and name it in AWS_CONTAINER_AUTHORIZATION_TOKEN_FILE",
            ),
            false => failure,
        }
    }

    /// Reads an AWS configuration file. Returns an empty string if it does not exist.
    fn read_file(&self, variable: &str, name: &str) -> Result<String, Failure> {
        let default_path = || self.first(&["HOME"]).map(|home| format!("{home}/.aws/{name}"));
        let path =
            self.first(&[variable]).map(str::to_owned).or_else(default_path).unwrap_or_default();
        match std::fs::read(&path) {
            Ok(bytes) => Ok(String::from_utf8_lossy(&bytes).into_owned()),
            Err(error) if error.kind() == ErrorKind::NotFound => Ok(String::new()),
            // The credentials are known, so go on. Under sudo, HOME may belong to another user.
            Err(error) if self.has_identity() => {
                eprintln!("warning: {path} is ignored: {error}");
                Ok(String::new())
            }
            Err(error) => Err(Failure::usage(format!("{path} cannot be read: {error}"), ADVICE)),
        }
    }
}

pub struct Settings {
    /// Has a checksum algorithm only if the environment names one.
    pub builder: AmazonS3Builder,
    /// Whether the environment leaves the checksum of uploads open.
    pub default_checksum: bool,
    /// File with the CAs to trust.
    pub ca_bundle: Option<String>,
}

impl Settings {
    /// Loads and validates the settings. Errors name the invalid setting, but never its value.
    pub fn load(environment: &Environment) -> Result<Self, Failure> {
        let profile_name = environment.first(&["AWS_PROFILE", "AWS_DEFAULT_PROFILE"]);
        let name = profile_name.unwrap_or("default");
        let config = environment.read_file("AWS_CONFIG_FILE", "config")?;
        let credentials = environment.read_file("AWS_SHARED_CREDENTIALS_FILE", "credentials")?;
        let has_endpoint = environment
            .first(&["AWS_ENDPOINT_URL_S3", "AWS_ENDPOINT_URL", "AWS_ENDPOINT"])
            .is_some();
        let profile = match profile::find(name, &config, &credentials) {
            // Fail, because requests meant for this profile's endpoint would otherwise go to AWS.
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
            match variable.to_ascii_lowercase().parse() {
                Ok(Key::Checksum) if value.eq_ignore_ascii_case("none") => {}
                Ok(key) => builder = set_checked(builder, key, variable, value)?,
                Err(_) => {}
            }
        }
        let mut from_profile = vec![("region", Key::DefaultRegion)];
        if !has_endpoint {
            from_profile
                .extend([("endpoint_url", Key::Endpoint), ("s3.endpoint_url", Key::S3Endpoint)]);
        }
        if !environment.has_identity() {
            check_keys(name, &profile).map_err(|failure| environment.explain(failure))?;
            from_profile.push(("aws_access_key_id", Key::AccessKeyId));
            from_profile.push(("aws_secret_access_key", Key::SecretAccessKey));
            from_profile.push(("aws_session_token", Key::Token));
        }
        for (setting, key) in from_profile {
            if let Some(value) = profile.get(setting) {
                builder = set_checked(
                    builder,
                    key,
                    &format!("{setting} of the AWS profile `{name}`"),
                    value,
                )?;
            }
        }
        let ca_bundle =
            environment.first(&["AWS_CA_BUNDLE"]).or(profile.get("ca_bundle").map(String::as_str));
        let ca_bundle = ca_bundle.or(environment.first(&["SSL_CERT_FILE"])).map(str::to_owned);
        let default_checksum = !environment.has(&["AWS_CHECKSUM_ALGORITHM"]);
        Ok(Self { builder: with_sts_endpoint(builder), default_checksum, ca_bundle })
    }
}

/// Exchanges a web identity with the storage's own server, as Amazon's SDKs do, so that its token
/// does not go to Amazon. An endpoint of Amazon's serves only S3.
fn with_sts_endpoint(builder: AmazonS3Builder) -> AmazonS3Builder {
    let is_amazon = |endpoint: &String| {
        let host = endpoint.parse::<Uri>().ok().and_then(|uri| Some(uri.host()?.to_lowercase()));
        host.is_some_and(|host| host.trim_end_matches(".cn").ends_with(".amazonaws.com"))
    };
    let own = builder.get_config_value(&Key::Endpoint).filter(|endpoint| !is_amazon(endpoint));
    match builder.get_config_value(&Key::StsEndpoint).or(own) {
        Some(endpoint) => builder.with_config(Key::StsEndpoint, endpoint),
        None => builder,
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

fn set_checked(
    builder: AmazonS3Builder,
    key: Key,
    setting: &str,
    value: &str,
) -> Result<AmazonS3Builder, Failure> {
    let (is_valid, expected) = match key {
        Key::Endpoint | Key::S3Endpoint | Key::StsEndpoint | Key::ContainerCredentialsFullUri => {
            (is_url(value), "a URL such as https://s3.example.org or http://127.0.0.1:9000")
        }
        Key::Region | Key::DefaultRegion => (is_valid_name(value), "a region such as eu-central-1"),
        Key::Checksum => (value.parse::<Checksum>().is_ok(), "sha256, crc64nvme or none"),
        Key::AccessKeyId | Key::Token => {
            (value.bytes().all(|byte| matches!(byte, b' '..=b'~')), "one line of ASCII")
        }
        _ => (!value.contains(char::is_control), "one line of text"),
    };
    match is_valid {
        true => Ok(builder.with_config(key, value)),
        false => Err(Failure::usage(
            format!("{setting} must be {expected}"),
            format!("correct {setting}"),
        )),
    }
}

/// Returns whether `text` has only characters that are valid in a bucket or region name.
pub fn is_valid_name(text: &str) -> bool {
    text.bytes().all(|byte| byte.is_ascii_alphanumeric() || b"-._".contains(&byte))
}

/// Checks a URL with both `hyper` and `url`, because `object_store` parses it with both.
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
    fn environment_overrides_the_profile() {
        let night = ("AWS_PROFILE", "night");
        assert_eq!(load(&[]).unwrap(), "a b http://own:9000 ca.pem");
        assert_eq!(load(&[("AWS_ACCESS_KEY_ID", "x\n")]).unwrap(), "x http://own:9000 ca.pem");
        assert_eq!(load(&[night, ("AWS_REGION", "")]).unwrap(), "c d= t north https://night");
        let overrides =
            [night, ("AWS_DEFAULT_REGION", "south"), ("AWS_ENDPOINT_URL", "http://[::1]:1/")];
        assert_eq!(load(&overrides).unwrap(), "c d= t south http://[::1]:1/");
    }

    #[test]
    fn invalid_setting_is_named_in_the_error() {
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
            ("AWS_CHECKSUM_ALGORITHM", "md5"),
        ];
        for invalid in urls.map(|url| ("AWS_ENDPOINT_URL", url)).into_iter().chain(others) {
            assert!(load(&[invalid]).unwrap_err().starts_with(invalid.0), "{invalid:?}");
        }
        assert!(
            load(&[("AWS_PROFILE", "empty")])
                .unwrap_err()
                .contains("the profile `empty` has no keys")
        );
        assert!(load(&[("AWS_PROFILE", "sso")]).unwrap_err().contains("sso_session"));
        assert!(load(&[("HOME", "/none")]).is_err(), "no other credential source may be tried");
    }

    #[test]
    fn web_identity_goes_to_the_own_endpoint_unless_that_is_amazons() {
        let sts = |more: &[(&str, &str)]| {
            let identity = [("AWS_WEB_IDENTITY_TOKEN_FILE", "token"), ("AWS_ROLE_ARN", "role")];
            let settings = Settings::load(&Environment::new([&identity, more].concat())).unwrap();
            settings.builder.get_config_value(&Key::StsEndpoint)
        };
        let own = ("AWS_ENDPOINT_URL", "https://minio:9000");
        assert_eq!(sts(&[own]).as_deref(), Some(own.1));
        assert_eq!(sts(&[own, ("AWS_ENDPOINT_URL_STS", "https://sts")]).unwrap(), "https://sts");
        assert_eq!(sts(&[("AWS_ENDPOINT_URL", "https://s3.eu-west-1.amazonaws.com")]), None);
        assert_eq!(sts(&[("AWS_ENDPOINT_URL_S3", own.1)]), None);
    }

    #[test]
    fn container_token_must_be_in_a_file() {
        let environment = Environment::new([
            ("AWS_CONTAINER_CREDENTIALS_FULL_URI", "http://127.0.0.1:1"),
            ("AWS_CONTAINER_AUTHORIZATION_TOKEN", "secret"),
        ]);
        let failure = Settings::load(&environment).err().unwrap();
        assert!(failure.hint.contains("AWS_CONTAINER_AUTHORIZATION_TOKEN_FILE"), "{failure}");
    }
}
