//! Backups in a bucket of an S3-compatible storage, by the crate `object_store`.

use std::time::Duration;

use bytes::Bytes;
use object_store::aws::{AmazonS3, AmazonS3Builder};
use object_store::path::Path;
use object_store::{BackoffConfig, Error, ObjectStore, ObjectStoreExt, RetryConfig};

use super::settings::{self, Environment, Settings};
use super::wire::Connector;
use super::{Entry, proxy};
use crate::backup::manifest::BACKUPS;
use crate::failure::{Exit, Failure};

/// A bucket, from a prefix on.
#[derive(Clone)]
pub struct Storage {
    store: AmazonS3,
    bucket: String,
    prefix: Path,
}

impl Storage {
    /// Opens it as the environment says. One request is retried for `timeout`.
    ///
    /// # Errors
    /// There are no credentials, or a setting cannot be used.
    pub async fn open(bucket: &str, prefix: &str, timeout: Duration) -> Result<Self, Failure> {
        Self::open_in(&Environment::of_process(), bucket, prefix, timeout).await
    }

    async fn open_in(
        environment: &Environment,
        bucket: &str,
        prefix: &str,
        timeout: Duration,
    ) -> Result<Self, Failure> {
        let Settings { builder, ca_bundle } = Settings::load(environment)?;
        let connector = Connector::new(ca_bundle, proxy::matcher(environment), timeout)?;
        let backoff =
            BackoffConfig { max_backoff: Duration::from_secs(2), ..BackoffConfig::default() };
        let retry = RetryConfig { backoff, max_retries: usize::MAX, retry_timeout: timeout };
        let escaped =
            Self::over(builder.with_http_connector(connector).with_retry(retry), bucket, prefix)?;
        let parts: Vec<_> = prefix.split('/').filter(|part| !part.is_empty()).collect();
        // What no key can begin with, such as `..`, stays escaped.
        let typed = Path::parse(parts.join("/")).ok().filter(|typed| *typed != escaped.prefix);
        let Some(typed) = typed.map(|prefix| Self { prefix, ..escaped.clone() }) else {
            return Ok(escaped);
        };
        // Versions before 0.7 percent-encoded the prefix. Where they left backups, the place stays there.
        for storage in [&typed, &escaped] {
            match storage.list(BACKUPS).await {
                Ok(files) if !files.is_empty() => return Ok(storage.clone()),
                Err(failure) if failure.exit == Exit::Unavailable => return Err(failure),
                // A policy may allow only one of the two.
                _ => {}
            }
        }
        Ok(typed)
    }

    fn over(builder: AmazonS3Builder, bucket: &str, prefix: &str) -> Result<Self, Failure> {
        // Ceph names the bucket of another tenant `tenant:bucket`.
        if !bucket.split(':').all(settings::is_name) {
            let next = "a bucket name has letters, digits, `-` and `.`: s3://BUCKET/PREFIX";
            return Err(Failure::usage(format!("`{bucket}` is not a valid S3 bucket name"), next));
        }
        // Not every storage knows how to remove several at once.
        let builder = builder.with_bucket_name(bucket).with_disable_bulk_delete(true);
        let store = builder.build().map_err(|error| {
            Failure::usage(format!("s3://{bucket} cannot be used: {error}"), settings::ADVICE)
        })?;
        Ok(Self { store, bucket: bucket.to_owned(), prefix: Path::from(prefix) })
    }

    fn path(&self, name: &str) -> Path {
        name.split('/').fold(self.prefix.clone(), |path, part| path.join(part))
    }

    pub async fn put(&self, name: &str, bytes: Bytes) -> Result<(), Failure> {
        let put = self.store.put(&self.path(name), bytes.into()).await;
        put.map(drop).map_err(|error| self.failed(name, "written", &error))
    }

    pub async fn get(&self, name: &str) -> Result<Option<Bytes>, Failure> {
        let read = async { self.store.get(&self.path(name)).await?.bytes().await };
        match read.await {
            Ok(bytes) => Ok(Some(bytes)),
            // A bucket that is not there is no file that is not there.
            Err(Error::NotFound { source, .. }) if !source.to_string().contains("NoSuchBucket") => {
                Ok(None)
            }
            Err(error) => Err(self.failed(name, "read", &error)),
        }
    }

    pub async fn list(&self, under: &str) -> Result<Vec<Entry>, Failure> {
        let folder = self.path(under);
        let found = self.store.list_with_delimiter(Some(&folder)).await;
        let found = found.map_err(|error| self.failed(under, "listed", &error))?;
        let name = |path: &Path| {
            let parts = path.prefix_match(&self.prefix)?;
            Some(parts.map(|part| part.as_ref().to_owned()).collect::<Vec<_>>().join("/"))
        };
        let entry = |file: object_store::ObjectMeta| {
            Some(Entry { name: name(&file.location)?, bytes: file.size })
        };
        Ok(found.objects.into_iter().filter_map(entry).collect())
    }

    pub async fn delete(&self, name: &str) -> Result<(), Failure> {
        match self.store.delete(&self.path(name)).await {
            Ok(()) | Err(Error::NotFound { .. }) => Ok(()),
            Err(error) => Err(self.failed(name, "removed", &error)),
        }
    }

    fn failed(&self, name: &str, what: &str, error: &Error) -> Failure {
        // The outer errors repeat the URL and count retries.
        let causes =
            std::iter::successors(Some(error as &dyn std::error::Error), |error| error.source());
        let cause = causes.last().unwrap_or(error);
        let is_untrusted =
            matches!(cause.downcast_ref(), Some(kvasir_client::Broken::Untrusted(_)));
        let cause = cause.to_string();
        let (exit, next) = advice(&cause, is_untrusted);
        let place = format!("s3://{}/{}", self.bucket, self.path(name));
        let element =
            |name: &str| Some(cause.split_once(&format!("<{name}>"))?.1.split_once('<')?.0);
        let told = element("Code")
            .zip(element("Message"))
            .map(|(code, message)| format!("{code}: {message}"));
        Failure::new(
            exit,
            format!("{place} cannot be {what}: {}", told.as_ref().unwrap_or(&cause)),
            next,
        )
    }
}

/// What to do about an error. `object_store` shows the status of a failed listing only as text.
fn advice(cause: &str, is_untrusted: bool) -> (Exit, &'static str) {
    let has = |words: &[&str]| words.iter().any(|word| cause.contains(word));
    let next = if has(&["the proxy ", "status code: 407"]) {
        "check HTTPS_PROXY, HTTP_PROXY and NO_PROXY"
    } else if is_untrusted {
        "check the scheme and host of AWS_ENDPOINT_URL; for a private CA, set AWS_CA_BUNDLE"
    } else if has(&["redirect", "status code: 30", "AuthorizationHeaderMalformed"]) {
        "set AWS_REGION or AWS_ENDPOINT_URL to where the bucket is: redirects are not followed"
    } else if has(&["RequestTimeTooSkewed"]) {
        "correct this machine's clock"
    } else if has(&["status code: 401", "status code: 403", "ExpiredToken", "InvalidToken"]) {
        "check the credentials (AWS_ACCESS_KEY_ID, AWS_PROFILE) and their permissions on this \
         bucket"
    } else if has(&["status code: 404"]) {
        "create the bucket first, or correct its name"
    } else {
        return (
            Exit::Unavailable,
            "check AWS_ENDPOINT_URL and that the storage is up, then run the command again",
        );
    };
    let passes = has(&["the proxy "]) && !is_untrusted;
    (if passes { Exit::Unavailable } else { Exit::Error }, next)
}

/// The bucket of a [`super::fake::Fake`], which is asked again for so long.
#[cfg(test)]
pub fn faked(endpoint: &str, patience: Duration, attempt: Duration) -> Storage {
    let retry = RetryConfig { retry_timeout: patience, ..RetryConfig::default() };
    let builder = AmazonS3Builder::new()
        .with_access_key_id("id")
        .with_secret_access_key("secret")
        .with_endpoint(endpoint)
        .with_allow_http(true)
        .with_http_connector(
            Connector::new(None, proxy::matcher(&Environment::new::<&str>([])), attempt)
                .unwrap()
                .within(attempt),
        )
        .with_retry(retry);
    Storage::over(builder, "b", "a/c").unwrap()
}

#[cfg(test)]
mod tests {
    use super::*;

    use super::super::fake::{Fake, Fate};

    const PATIENCE: Duration = Duration::from_secs(120);

    fn storage(endpoint: &str, patience: Duration) -> Storage {
        faked(endpoint, patience, PATIENCE)
    }

    #[tokio::test]
    async fn files_come_and_go_over_s3_also_while_the_storage_fails() {
        let fake = Fake::default();
        let storage = storage(&fake.start().await, PATIENCE);
        let troubles =
            [vec![], vec![Fate::Refused(503), Fate::Refused(500)], vec![Fate::Unheard, Fate::Slow]];
        for fates in troubles {
            let fail = || fake.fates.lock().unwrap().extend(fates.clone());
            for name in ["data/x/1", "data/x/2", "data/y z", "backups/n"] {
                fail();
                storage.put(name, name.to_owned().into()).await.unwrap();
            }
            assert!(fake.files.lock().unwrap().contains_key("a/c/data/x/1"));
            fail();
            let found = storage.get("data/x/2").await.unwrap();
            assert_eq!(
                (found.as_deref(), storage.get("data/3").await),
                (Some(&b"data/x/2"[..]), Ok(None))
            );
            fail();
            let names = storage.list("data").await.unwrap();
            let names: Vec<_> = names.into_iter().map(|file| (file.name, file.bytes)).collect();
            assert_eq!(
                names,
                [("data/x/1".into(), 8), ("data/x/2".into(), 8), ("data/y z".into(), 8)]
            );
            fail();
            storage.delete("data/x/1").await.unwrap();
            storage.delete("data/x/1").await.unwrap();
            assert_eq!(storage.get("data/x/1").await, Ok(None));
        }
    }

    #[tokio::test]
    async fn a_storage_that_goes_on_failing_is_given_up_and_one_that_refuses_is_not_asked_again() {
        let fake = Fake::default();
        let endpoint = fake.start().await;
        fake.fates.lock().unwrap().extend([Fate::Refused(503); 1_000]);
        let given_up =
            storage(&endpoint, Duration::from_millis(200)).put("f", "x".into()).await.unwrap_err();
        assert_eq!(given_up.exit, Exit::Unavailable);
        assert!(given_up.message.contains("s3://b/a/c/f cannot be written"), "{given_up}");
        *fake.fates.lock().unwrap() = vec![Fate::Refused(403)];
        let before = *fake.requests.lock().unwrap();
        let refused = storage(&endpoint, PATIENCE).get("f").await.unwrap_err();
        assert_eq!((refused.exit, *fake.requests.lock().unwrap()), (Exit::Error, before + 1));
        assert!(refused.next.contains("check the credentials"), "{refused}");
        assert!(fake.files.lock().unwrap().is_empty());
    }

    async fn open(
        endpoint: &str,
        (bucket, prefix): (&str, &str),
        more: &[(&str, &str)],
    ) -> Result<Storage, Failure> {
        let keys = [
            ("AWS_ACCESS_KEY_ID", "id\n"),
            ("AWS_SECRET_ACCESS_KEY", "s"),
            ("AWS_ENDPOINT_URL", endpoint),
        ];
        Storage::open_in(
            &Environment::new([&keys, more].concat()),
            bucket,
            prefix,
            Duration::from_secs(2),
        )
        .await
    }

    #[tokio::test]
    async fn the_advice_fits_the_cause_and_silence_ends_at_the_timeout() {
        let fake = Fake::default();
        let endpoint = fake.start().await;
        let storage = open(&endpoint, ("b", ""), &[]).await.unwrap();
        for (fate, exit, advice) in [
            (Fate::Refused(403), Exit::Error, "check the credentials"),
            (Fate::Refused(404), Exit::Error, "create the bucket"),
            (Fate::Refused(301), Exit::Error, "AWS_REGION"),
            (Fate::Silent, Exit::Unavailable, "is up"),
        ] {
            *fake.breaks.lock().unwrap() = Some((0, fate));
            let failure =
                tokio::time::timeout(PATIENCE / 4, storage.list("x")).await.unwrap().unwrap_err();
            assert!(failure.exit == exit && failure.next.contains(advice), "{fate:?}: {failure}");
        }
        assert!(
            open(&endpoint, ("b b", ""), &[])
                .await
                .is_err_and(|failure| failure.exit == Exit::Usage)
        );
    }

    #[tokio::test]
    async fn a_prefix_is_taken_as_typed_unless_older_backups_lie_under_the_escaped_one() {
        for (there, expected) in
            [("other", "büro/f"), ("b%C3%BCro/backups/old.json", "b%C3%BCro/f")]
        {
            let fake = Fake::default();
            fake.files.lock().unwrap().insert(there.into(), Bytes::new());
            let storage = open(&fake.start().await, ("b", "büro"), &[]).await.unwrap();
            storage.put("f", Bytes::new()).await.unwrap();
            assert!(fake.files.lock().unwrap().contains_key(expected), "{:?}", fake.files);
        }
    }

    #[tokio::test]
    async fn plain_requests_go_to_the_proxy_unless_exempt() {
        let (direct, proxy) = (Fake::default(), Fake::default());
        let (endpoint, proxy_url) = (direct.start().await, proxy.start().await);
        for (exempt, reached) in [("", &proxy), ("other,127.0.0.0/8", &direct)] {
            let storage =
                open(&endpoint, ("b", ""), &[("HTTP_PROXY", &proxy_url), ("no_proxy", exempt)])
                    .await;
            storage.unwrap().put("f", Bytes::new()).await.unwrap();
            assert_eq!(*reached.requests.lock().unwrap(), 1, "{exempt}");
        }
    }

    #[tokio::test]
    async fn tls_goes_through_a_tunnel_and_is_verified_there() {
        let (fake, dir) = (Fake::default(), tempfile::tempdir().unwrap());
        let tls = crate::cert::for_this_machine(dir.path()).unwrap();
        let (proxy, ca) = (fake.start_behind_proxy(&tls).await, tls.join("ca.crt"));
        for (login, ca, advice) in [
            ("u:p@", ca.to_str().unwrap(), None),
            ("u:p@", "", Some("AWS_CA_BUNDLE")),
            ("", "", Some("HTTPS_PROXY")),
        ] {
            let more = [("HTTPS_PROXY", &*format!("http://{login}{proxy}")), ("AWS_CA_BUNDLE", ca)];
            let listed =
                open("https://localhost:1", ("b", ""), &more).await.unwrap().list("x").await;
            match (listed, advice) {
                (Ok(_), None) => {}
                (Err(failure), Some(advice))
                    if failure.exit == Exit::Error && failure.next.contains(advice) => {}
                other => panic!("{other:?}"),
            }
        }
    }
}
