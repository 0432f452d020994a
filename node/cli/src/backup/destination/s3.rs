//! A backup destination in an S3-compatible bucket, built on the `object_store` crate.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use bytes::Bytes;
use object_store::aws::{AmazonS3, AmazonS3Builder, Checksum};
use object_store::path::Path;
use object_store::{BackoffConfig, Error, ObjectStore, ObjectStoreExt, RetryConfig};

use super::settings::{self, Environment, Settings};
use super::transport::Connector;
use super::{FileEntry, proxy};
use crate::backup::migrate;
use crate::failure::{Exit, Failure};

#[derive(Clone)]
pub struct S3Storage {
    store: AmazonS3,
    /// The client that adds the default checksum to uploads, as buckets with Object Lock require.
    checksummed: Option<AmazonS3>,
    /// Whether the server has taken an upload only without that checksum.
    rejects_checksum: Arc<AtomicBool>,
    bucket: String,
    prefix: Path,
}

impl S3Storage {
    /// Opens the bucket with settings from the environment. Requests are retried until `timeout`.
    pub async fn open(bucket: &str, prefix: &str, timeout: Duration) -> Result<Self, Failure> {
        Self::open_with_env(&Environment::from_process(), bucket, prefix, timeout).await
    }

    async fn open_with_env(
        environment: &Environment,
        bucket: &str,
        prefix: &str,
        timeout: Duration,
    ) -> Result<Self, Failure> {
        let Settings { builder, default_checksum, ca_bundle } = Settings::load(environment)?;
        let connector = Connector::new(ca_bundle, proxy::matcher(environment)?, timeout)?;
        let backoff =
            BackoffConfig { max_backoff: Duration::from_secs(2), ..BackoffConfig::default() };
        let retry = RetryConfig { backoff, max_retries: usize::MAX, retry_timeout: timeout };
        let builder = builder.with_http_connector(connector).with_retry(retry);
        let storage = Self::from_builder(builder, default_checksum, bucket, prefix)?;
        migrate::where_backups_are(storage, prefix).await
    }

    /// Returns the same bucket with another prefix, unless that is the present one.
    pub fn with_other_prefix(&self, prefix: Path) -> Option<Self> {
        (prefix != self.prefix).then(|| Self { prefix, ..self.clone() })
    }

    fn from_builder(
        builder: AmazonS3Builder,
        default_checksum: bool,
        bucket: &str,
        prefix: &str,
    ) -> Result<Self, Failure> {
        // Allow `:`, because Ceph addresses another tenant's bucket as `tenant:bucket`.
        if !bucket.split(':').all(settings::is_valid_name) {
            let hint = "a bucket name has letters, digits, `-` and `.`: s3://BUCKET/PREFIX";
            return Err(Failure::usage(format!("`{bucket}` is not a valid S3 bucket name"), hint));
        }
        // Some S3 implementations do not support bulk deletes.
        let builder = builder.with_bucket_name(bucket).with_disable_bulk_delete(true);
        let build = |builder: AmazonS3Builder| {
            builder.build().map_err(|error| {
                Failure::usage(format!("s3://{bucket} cannot be used: {error}"), settings::ADVICE)
            })
        };
        let store = build(builder.clone())?;
        // Share the credentials, so that a web identity is exchanged only once.
        let builder = builder.with_credentials(store.credentials().clone());
        let checksummed =
            default_checksum.then(|| builder.with_checksum_algorithm(Checksum::SHA256));
        let parts: Vec<_> = prefix.split('/').filter(|part| !part.is_empty()).collect();
        Ok(Self {
            store,
            checksummed: checksummed.map(build).transpose()?,
            rejects_checksum: Arc::default(),
            bucket: bucket.to_owned(),
            // A prefix that is not a valid object path, such as `..`, is escaped.
            prefix: Path::parse(parts.join("/")).unwrap_or_else(|_| Path::from(prefix)),
        })
    }

    fn path(&self, name: &str) -> Path {
        name.split('/').fold(self.prefix.clone(), |path, part| path.join(part))
    }

    pub async fn put(&self, name: &str, bytes: Bytes) -> Result<(), Failure> {
        let path = self.path(name);
        let failed = |error: Error| self.to_failure(name, "written", &error);
        let without_default = || self.store.put(&path, bytes.clone().into());
        let is_rejected = self.rejects_checksum.load(Ordering::Relaxed);
        let Some(checksummed) = self.checksummed.as_ref().filter(|_| !is_rejected) else {
            return without_default().await.map(drop).map_err(failed);
        };
        let Err(error) = checksummed.put(&path, bytes.clone().into()).await else { return Ok(()) };
        // Servers that lack checksums reject the header, each in its own words. Doing without it is
        // safe, because the signature covers the content too.
        let may_lack_checksums = error.to_string().contains("status code: 400");
        if !may_lack_checksums || without_default().await.is_err() {
            return Err(failed(error));
        }
        self.rejects_checksum.store(true, Ordering::Relaxed);
        Ok(())
    }

    pub async fn get(&self, name: &str) -> Result<Option<Bytes>, Failure> {
        let read = async { self.store.get(&self.path(name)).await?.bytes().await };
        match read.await {
            Ok(bytes) => Ok(Some(bytes)),
            // A missing bucket is an error, unlike a missing file.
            Err(Error::NotFound { source, .. }) if !source.to_string().contains("NoSuchBucket") => {
                Ok(None)
            }
            Err(error) => Err(self.to_failure(name, "read", &error)),
        }
    }

    pub async fn list(&self, dir: &str) -> Result<Vec<FileEntry>, Failure> {
        let folder = self.path(dir);
        let found = self.store.list_with_delimiter(Some(&folder)).await;
        let found = found.map_err(|error| self.to_failure(dir, "listed", &error))?;
        let name = |path: &Path| {
            let parts = path.prefix_match(&self.prefix)?;
            Some(parts.map(|part| part.as_ref().to_owned()).collect::<Vec<_>>().join("/"))
        };
        let entry = |file: object_store::ObjectMeta| {
            let stored_ms = file.last_modified.timestamp_millis();
            Some(FileEntry { name: name(&file.location)?, bytes: file.size, stored_ms })
        };
        Ok(found.objects.into_iter().filter_map(entry).collect())
    }

    pub async fn delete(&self, name: &str) -> Result<(), Failure> {
        match self.store.delete(&self.path(name)).await {
            Ok(()) | Err(Error::NotFound { .. }) => Ok(()),
            Err(error) => Err(self.to_failure(name, "removed", &error)),
        }
    }

    fn to_failure(&self, name: &str, action: &str, error: &Error) -> Failure {
        // Report only the root cause, because its wrappers just add the URL and the retry count.
        let causes =
            std::iter::successors(Some(error as &dyn std::error::Error), |error| error.source());
        let cause = causes.last().unwrap_or(error);
        let is_untrusted =
            matches!(cause.downcast_ref(), Some(kvasir_client::SendError::Untrusted(_)));
        let cause = cause.to_string();
        let (exit, hint) = advice(&cause, is_untrusted);
        let url = format!("s3://{}/{}", self.bucket, self.path(name));
        let element =
            |name: &str| Some(cause.split_once(&format!("<{name}>"))?.1.split_once('<')?.0);
        let s3_error = element("Code")
            .zip(element("Message"))
            .map(|(code, message)| format!("{code}: {message}"));
        Failure::new(
            exit,
            format!("{url} cannot be {action}: {}", s3_error.as_ref().unwrap_or(&cause)),
            hint,
        )
    }
}

/// Returns the exit code and advice for an error. Matches on text, because `object_store` exposes
/// the status of a failed listing in no other way.
fn advice(cause: &str, is_untrusted: bool) -> (Exit, &'static str) {
    let has = |words: &[&str]| words.iter().any(|word| cause.contains(word));
    let hint = if has(&["the proxy ", "status code: 407"]) {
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
    } else if has(&["Content-MD5", "Content-Md5", "x-amz-checksum"]) {
        "set AWS_CHECKSUM_ALGORITHM to what the bucket accepts: sha256, crc64nvme or none"
    } else if has(&["status code: 404"]) {
        "create the bucket first, or correct its name"
    } else {
        return (
            Exit::Unavailable,
            "check AWS_ENDPOINT_URL and that the storage is up, then run the command again",
        );
    };
    let is_transient = has(&["the proxy "]) && !is_untrusted;
    (if is_transient { Exit::Unavailable } else { Exit::Error }, hint)
}

/// Opens the bucket of a [`super::fake::FakeS3`], retrying requests for `timeout`.
#[cfg(test)]
pub fn open_fake(endpoint: &str, timeout: Duration, attempt: Duration) -> S3Storage {
    let retry = RetryConfig { retry_timeout: timeout, ..RetryConfig::default() };
    let builder = AmazonS3Builder::new()
        .with_access_key_id("id")
        .with_secret_access_key("secret")
        .with_endpoint(endpoint)
        .with_allow_http(true)
        .with_http_connector(
            Connector::new(None, proxy::matcher(&Environment::new::<&str>([])).unwrap(), attempt)
                .unwrap()
                .with_timeout(attempt),
        )
        .with_retry(retry);
    S3Storage::from_builder(builder, true, "b", "a/c").unwrap()
}

#[cfg(test)]
mod tests {
    use super::*;

    use super::super::fake::{Checksums, FakeS3, RequestFault};

    const TIMEOUT: Duration = Duration::from_secs(120);

    fn storage(endpoint: &str, timeout: Duration) -> S3Storage {
        open_fake(endpoint, timeout, TIMEOUT)
    }

    #[tokio::test]
    async fn s3_operations_survive_transient_failures() {
        let fake = FakeS3::default();
        let storage = storage(&fake.start().await, TIMEOUT);
        let fault_lists = [
            vec![],
            vec![RequestFault::ErrorStatus(503), RequestFault::ErrorStatus(500)],
            vec![RequestFault::ResponseLost, RequestFault::Slow],
        ];
        for faults in fault_lists {
            let fail = || fake.faults.lock().unwrap().extend(faults.clone());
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
    async fn s3_retries_server_errors_until_timeout_but_not_403() {
        let fake = FakeS3::default();
        let endpoint = fake.start().await;
        fake.faults.lock().unwrap().extend([RequestFault::ErrorStatus(503); 1_000]);
        let timed_out =
            storage(&endpoint, Duration::from_millis(200)).put("f", "x".into()).await.unwrap_err();
        assert_eq!(timed_out.exit, Exit::Unavailable);
        assert!(timed_out.message.contains("s3://b/a/c/f cannot be written"), "{timed_out}");
        *fake.faults.lock().unwrap() = vec![RequestFault::ErrorStatus(403)];
        let before = *fake.requests.lock().unwrap();
        let refused = storage(&endpoint, TIMEOUT).get("f").await.unwrap_err();
        assert_eq!((refused.exit, *fake.requests.lock().unwrap()), (Exit::Error, before + 1));
        assert!(refused.hint.contains("check the credentials"), "{refused}");
        assert!(fake.files.lock().unwrap().is_empty());
    }

    async fn open(
        endpoint: &str,
        place: (&str, &str),
        extra_env: &[(&str, &str)],
    ) -> Result<S3Storage, Failure> {
        open_with_timeout(endpoint, place, extra_env, TIMEOUT).await
    }

    async fn open_with_timeout(
        endpoint: &str,
        (bucket, prefix): (&str, &str),
        extra_env: &[(&str, &str)],
        timeout: Duration,
    ) -> Result<S3Storage, Failure> {
        let keys = [
            ("AWS_ACCESS_KEY_ID", "id\n"),
            ("AWS_SECRET_ACCESS_KEY", "s"),
            ("AWS_ENDPOINT_URL", endpoint),
        ];
        S3Storage::open_with_env(
            &Environment::new([&keys, extra_env].concat()),
            bucket,
            prefix,
            timeout,
        )
        .await
    }

    #[tokio::test]
    async fn s3_advice_matches_cause_and_hangs_time_out() {
        let fake = FakeS3::default();
        let endpoint = fake.start().await;
        for (fault, exit, advice) in [
            (RequestFault::ErrorStatus(403), Exit::Error, "check the credentials"),
            (RequestFault::ErrorStatus(404), Exit::Error, "create the bucket"),
            (RequestFault::ErrorStatus(301), Exit::Error, "AWS_REGION"),
            (RequestFault::Hang, Exit::Unavailable, "is up"),
        ] {
            let timeout = if exit == Exit::Unavailable { Duration::from_secs(2) } else { TIMEOUT };
            *fake.permanent_fault.lock().unwrap() = None;
            let storage = open_with_timeout(&endpoint, ("b", ""), &[], timeout).await.unwrap();
            *fake.permanent_fault.lock().unwrap() = Some((0, fault));
            let failure =
                tokio::time::timeout(TIMEOUT / 4, storage.list("x")).await.unwrap().unwrap_err();
            assert!(failure.exit == exit && failure.hint.contains(advice), "{fault:?}: {failure}");
        }
        assert!(
            open(&endpoint, ("b b", ""), &[])
                .await
                .is_err_and(|failure| failure.exit == Exit::Usage)
        );
    }

    #[tokio::test]
    async fn uploads_have_a_checksum_unless_turned_off() {
        let fake = FakeS3 { checksums: Checksums::Required, ..FakeS3::default() };
        let endpoint = fake.start().await;
        open(&endpoint, ("b", ""), &[]).await.unwrap().put("f", "x".into()).await.unwrap();
        let off = open(&endpoint, ("b", ""), &[("AWS_CHECKSUM_ALGORITHM", "none")]).await.unwrap();
        let refused = off.put("f", "x".into()).await.unwrap_err();
        assert!(refused.exit == Exit::Error && refused.hint.contains("AWS_CHECKSUM"), "{refused}");
    }

    #[tokio::test]
    async fn stalled_upload_is_retried_with_its_checksum() {
        let fake = FakeS3 { checksums: Checksums::Required, ..FakeS3::default() };
        let storage = open(&fake.start().await, ("b", ""), &[]).await.unwrap();
        fake.faults.lock().unwrap().extend([RequestFault::Stalled; 2]);
        storage.put("f", "x".into()).await.unwrap();
        assert!(fake.faults.lock().unwrap().is_empty());
    }

    #[tokio::test]
    async fn default_checksum_is_dropped_for_a_server_that_rejects_it() {
        for status in [400, 501] {
            let fake = FakeS3 { checksums: Checksums::Rejected(status), ..FakeS3::default() };
            let endpoint = fake.start().await;
            let open = |env| open(&endpoint, ("b", ""), env);
            let storage = open(&[]).await.unwrap();
            let before = *fake.requests.lock().unwrap();
            storage.put("f", "x".into()).await.unwrap();
            storage.put("g", "x".into()).await.unwrap();
            assert_eq!(*fake.requests.lock().unwrap(), before + 3, "one is refused");
            let explicit = open(&[("AWS_CHECKSUM_ALGORITHM", "sha256")]).await.unwrap();
            explicit.put("h", "x".into()).await.unwrap_err();
        }
    }

    #[tokio::test]
    async fn s3_prefix_is_verbatim_unless_escaped_one_has_backups() {
        for (existing, expected) in
            [("other", "büro/f"), ("b%C3%BCro/backups/old.json", "b%C3%BCro/f")]
        {
            let fake = FakeS3::default();
            fake.files.lock().unwrap().insert(existing.into(), Bytes::new());
            let storage = open(&fake.start().await, ("b", "büro"), &[]).await.unwrap();
            storage.put("f", Bytes::new()).await.unwrap();
            assert!(fake.files.lock().unwrap().contains_key(expected), "{:?}", fake.files);
        }
    }

    #[tokio::test]
    async fn plain_requests_go_to_the_proxy_unless_exempt() {
        let (direct, proxy) = (FakeS3::default(), FakeS3::default());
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
    async fn redirects_are_not_followed() {
        let fake = FakeS3::default();
        fake.faults.lock().unwrap().push(RequestFault::ErrorStatus(307));
        let refused = storage(&fake.start().await, TIMEOUT).put("f", "x".into()).await.unwrap_err();
        assert!(refused.hint.contains("AWS_REGION"), "{refused}");
        assert_eq!(*fake.requests.lock().unwrap(), 1);
    }

    #[tokio::test]
    async fn token_of_the_platform_bypasses_the_proxy() {
        let (platform, proxy) = (FakeS3::default(), FakeS3::default());
        platform.faults.lock().unwrap().push(RequestFault::ErrorStatus(403));
        let (url, token) = (platform.start().await, tempfile::NamedTempFile::new().unwrap());
        let environment = Environment::new([
            ("AWS_ENDPOINT_URL", &*url),
            ("AWS_CONTAINER_CREDENTIALS_FULL_URI", &url),
            ("AWS_CONTAINER_AUTHORIZATION_TOKEN_FILE", token.path().to_str().unwrap()),
            ("HTTP_PROXY", &proxy.start().await),
        ]);
        let storage = S3Storage::open_with_env(&environment, "b", "", TIMEOUT).await.unwrap();
        storage.list("x").await.unwrap_err();
        assert_eq!([platform, proxy].map(|fake| *fake.requests.lock().unwrap()), [1, 0]);
    }

    #[tokio::test]
    async fn mistyped_proxy_is_refused_and_not_bypassed() {
        for proxy in ["htp://localhost:3128", "http://localhost:99999", "localhost:31x8"] {
            let env = [("HTTPS_PROXY", proxy)];
            let opened = open_with_timeout("https://localhost:1", ("b", ""), &env, TIMEOUT).await;
            let failure = opened.err().expect(proxy);
            assert!(failure.hint.contains("unset HTTPS_PROXY"), "{proxy}");
        }
    }

    #[tokio::test]
    async fn tls_goes_through_a_tunnel_and_is_verified_there() {
        let (fake, dir) = (FakeS3::default(), tempfile::tempdir().unwrap());
        let tls = crate::cert::issue_for_localhost(dir.path()).unwrap();
        let (proxy, ca) = (fake.start_behind_proxy(&tls).await, tls.join("ca.crt"));
        for (login, ca, advice) in [
            ("u:p@", ca.to_str().unwrap(), None),
            ("u:p@", "", Some("AWS_CA_BUNDLE")),
            ("", "", Some("HTTPS_PROXY")),
        ] {
            let extra_env =
                [("HTTPS_PROXY", &*format!("http://{login}{proxy}")), ("AWS_CA_BUNDLE", ca)];
            // A refusal by the proxy is retried until the timeout.
            let timeout = if login.is_empty() { Duration::from_secs(2) } else { TIMEOUT };
            let storage = open_with_timeout("https://localhost:1", ("b", ""), &extra_env, timeout);
            let listed = storage.await.unwrap().list("x").await;
            match (listed, advice) {
                (Ok(_), None) => {}
                (Err(failure), Some(advice))
                    if failure.exit == Exit::Error && failure.hint.contains(advice) => {}
                other => panic!("{other:?}"),
            }
        }
    }
}
