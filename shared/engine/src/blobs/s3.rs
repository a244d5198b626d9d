//! Connects to an S3-compatible service, and explains why that fails.

use std::collections::BTreeMap;
use std::error::Error;
use std::sync::Arc;
use std::time::Duration;

use futures::TryStreamExt;
use object_store::aws::{AmazonS3, AmazonS3Builder};
use object_store::client::{HttpClient, HttpConnector};
use object_store::path::Path as BlobPath;
use object_store::prefix::PrefixStore;
use object_store::{
    BackoffConfig, ClientConfigKey, ClientOptions, ObjectStore, ObjectStoreExt, RetryConfig,
};
use tokio::time::timeout;

/// How long each start-up check may take.
const CHECK_TIMEOUT: Duration = Duration::from_secs(8);
const CONNECT_TIMEOUT: Duration = Duration::from_secs(3);
/// The longest silence within a response, and the time for sending one part of an upload.
const READ_TIMEOUT: Duration = Duration::from_secs(60);
/// Covers a dropped connection or brief throttling. Callers handle longer outages.
const RETRIES: RetryConfig = RetryConfig {
    backoff: BackoffConfig {
        init_backoff: Duration::from_millis(50),
        max_backoff: Duration::from_millis(400),
        base: 2.0,
    },
    max_retries: 3,
    retry_timeout: Duration::from_secs(120),
};

/// The variables that name the S3 endpoint, in order of precedence.
const ENDPOINTS: [&str; 3] = ["AWS_ENDPOINT_URL_S3", "AWS_ENDPOINT_URL", "AWS_ENDPOINT"];
/// The variables that name the instance metadata service, in order of precedence.
const METADATA_ENDPOINTS: [&str; 2] =
    ["AWS_METADATA_ENDPOINT", "AWS_EC2_METADATA_SERVICE_ENDPOINT"];
/// Each of these sets of variables provides credentials without the instance metadata service.
const CREDENTIAL_SOURCES: [&[&str]; 4] = [
    &["AWS_ACCESS_KEY_ID"],
    &["AWS_WEB_IDENTITY_TOKEN_FILE", "AWS_ROLE_ARN"],
    &["AWS_CONTAINER_CREDENTIALS_RELATIVE_URI"],
    &["AWS_CONTAINER_CREDENTIALS_FULL_URI", "AWS_CONTAINER_AUTHORIZATION_TOKEN_FILE"],
];
const SET_CREDENTIALS: &str = "set AWS_ACCESS_KEY_ID and AWS_SECRET_ACCESS_KEY, or give the \
                               process a role. Profiles in ~/.aws are not read";

/// Connects to `BUCKET/PREFIX`, and checks that it can be listed, written, read and deleted from.
pub(super) async fn connect(
    location: &str,
    variables: Vec<(String, String)>,
) -> Result<Arc<dyn ObjectStore>, String> {
    let (bucket, prefix) = parse_location(location)?;
    let settings = Settings::new(variables)?;
    let client = settings.client(bucket)?;
    match timeout(CHECK_TIMEOUT, client.credentials().get_credential()).await {
        Ok(Ok(_)) => {}
        Ok(Err(error)) => {
            return Err(format!("found no credentials ({}); {SET_CREDENTIALS}", describe(&error)));
        }
        Err(_) => return Err(format!("found no credentials in time; {SET_CREDENTIALS}")),
    }
    let store = Arc::new(PrefixStore::new(client, prefix));
    let service = settings.service();
    match timeout(CHECK_TIMEOUT, check_access(&*store)).await {
        Ok(Ok(())) => Ok(store),
        Ok(Err((permission, error))) => Err(explain(&service, bucket, permission, &error)),
        Err(_) => Err(format!(
            "{service} did not respond within {CHECK_TIMEOUT:?}; check AWS_ENDPOINT_URL"
        )),
    }
}

fn parse_location(location: &str) -> Result<(&str, BlobPath), String> {
    let (bucket, prefix) = location.split_once('/').unwrap_or((location, ""));
    if !bucket.starts_with(|first: char| first.is_ascii_alphanumeric()) || !is_name(bucket) {
        return Err("expected `s3://BUCKET/PREFIX` with a bucket name of letters, digits, `-` \
                    and `.`; set the host in AWS_ENDPOINT_URL"
            .to_owned());
    }
    let prefix = BlobPath::parse(prefix)
        .map_err(|_| "expected a prefix without empty, `.` or `..` segments".to_owned())?;
    Ok((bucket, prefix))
}

fn is_name(text: &str) -> bool {
    text.chars().all(|character| character.is_ascii_alphanumeric() || "-._".contains(character))
}

/// The `AWS_*` variables. They are validated here because the library panics on a bad URL.
struct Settings {
    variables: BTreeMap<String, String>,
    endpoint: Option<String>,
    metadata_endpoint: Option<String>,
}

impl Settings {
    fn new(variables: Vec<(String, String)>) -> Result<Self, String> {
        // Secret files end with a newline, and templates leave unused variables empty.
        let variables: BTreeMap<String, String> = variables
            .into_iter()
            .map(|(name, value)| (name, value.trim().to_owned()))
            .filter(|(_, value)| !value.is_empty())
            .collect();
        for name in ["AWS_ACCESS_KEY_ID", "AWS_SESSION_TOKEN"] {
            if variables.get(name).is_some_and(|value| value.contains(char::is_control)) {
                return Err(format!("{name} contains a control character"));
            }
        }
        for name in ["AWS_REGION", "AWS_DEFAULT_REGION"] {
            if variables.get(name).is_some_and(|value| !is_name(value)) {
                return Err(format!("expected a region such as eu-west-1 in {name}"));
            }
        }
        let has = |name: &str| variables.contains_key(name);
        if has("AWS_ACCESS_KEY_ID") != has("AWS_SECRET_ACCESS_KEY") {
            return Err("set both AWS_ACCESS_KEY_ID and AWS_SECRET_ACCESS_KEY".to_owned());
        }
        let is_metadata_disabled = variables
            .get("AWS_EC2_METADATA_DISABLED")
            .is_some_and(|value| value.eq_ignore_ascii_case("true"));
        let is_set = |source: &&[&str]| source.iter().all(|name| has(name));
        if is_metadata_disabled && !CREDENTIAL_SOURCES.iter().any(is_set) {
            return Err(format!("found no credentials; {SET_CREDENTIALS}"));
        }
        first_url(&variables, &["AWS_ENDPOINT_URL_STS"])?;
        let endpoint = first_url(&variables, &ENDPOINTS)?;
        let metadata_endpoint = first_url(&variables, &METADATA_ENDPOINTS)?;
        Ok(Self { variables, endpoint, metadata_endpoint })
    }

    fn client(&self, bucket: &str) -> Result<AmazonS3, String> {
        let mut builder = AmazonS3Builder::new();
        for (name, value) in &self.variables {
            if !ENDPOINTS.contains(&name.as_str())
                && let Ok(key) = name.to_ascii_lowercase().parse()
            {
                builder = builder.with_config(key, value);
            }
        }
        if let Some(endpoint) = &self.endpoint {
            builder =
                builder.with_endpoint(endpoint).with_allow_http(endpoint.starts_with("http:"));
        }
        if let Some(endpoint) = &self.metadata_endpoint {
            builder = builder.with_metadata_endpoint(endpoint);
        }
        let builder = builder.with_bucket_name(bucket).with_retry(RETRIES);
        let built = builder.with_http_connector(Connector).build();
        built.map_err(|error| format!("an AWS_* variable is invalid: {error}"))
    }

    /// Names the service in messages.
    fn service(&self) -> String {
        let region = self.variables.get("AWS_REGION").or(self.variables.get("AWS_DEFAULT_REGION"));
        let region = region.map_or("us-east-1", String::as_str);
        self.endpoint.clone().unwrap_or_else(|| format!("Amazon S3 in {region}"))
    }
}

/// Returns the normalised URL in the first of these variables that is set.
fn first_url(
    variables: &BTreeMap<String, String>,
    names: &[&str],
) -> Result<Option<String>, String> {
    let Some((name, value)) = names.iter().find_map(|name| variables.get_key_value(*name)) else {
        return Ok(None);
    };
    let is_plain = |url: &reqwest::Url| {
        matches!(url.scheme(), "http" | "https") && !url.as_str().contains(['@', '?', '#'])
    };
    match reqwest::Url::parse(value).ok().filter(is_plain) {
        Some(url) => Ok(Some(url.as_str().trim_end_matches('/').to_owned())),
        None => Err(format!("expected a URL such as https://s3.example.com:9000 in {name}")),
    }
}

/// Uses the project's TLS configuration instead of the library's.
#[derive(Debug)]
struct Connector;

impl HttpConnector for Connector {
    fn connect(&self, options: &ClientOptions) -> object_store::Result<HttpClient> {
        let allows_http = options.get_config_value(&ClientConfigKey::AllowHttp);
        standfast_http_client::http_client()
            .user_agent(concat!("standfast/", env!("CARGO_PKG_VERSION")))
            .https_only(allows_http.as_deref() != Some("true"))
            .connect_timeout(CONNECT_TIMEOUT)
            .read_timeout(READ_TIMEOUT)
            .build()
            .map(HttpClient::new)
            .map_err(|error| object_store::Error::Generic { store: "S3", source: error.into() })
    }
}

/// Returns a unique name for an object that tests write access.
pub(super) fn probe_path() -> BlobPath {
    BlobPath::from(format!("standfast-probe.{}", uuid::Uuid::new_v4()))
}

/// Returns the first operation that fails, by the name of its permission.
async fn check_access(store: &dyn ObjectStore) -> Result<(), (&'static str, object_store::Error)> {
    let probe = probe_path();
    // Listing comes first, because some services create a missing bucket on a write.
    store.list(Some(&probe)).try_next().await.map_err(|error| ("s3:ListBucket", error))?;
    store.put(&probe, "probe".into()).await.map_err(|error| ("s3:PutObject", error))?;
    let read = store.get(&probe).await.map(drop);
    store.delete(&probe).await.map_err(|error| ("s3:DeleteObject", error))?;
    read.map_err(|error| ("s3:GetObject", error))
}

fn explain(service: &str, bucket: &str, permission: &str, error: &object_store::Error) -> String {
    let cause = describe(error);
    let text = error.to_string();
    let advice = match element(&text, "Code") {
        Some("NoSuchBucket") => format!("create the bucket `{bucket}`, or correct its name"),
        Some("InvalidAccessKeyId") => "check AWS_ACCESS_KEY_ID".to_owned(),
        Some("SignatureDoesNotMatch") => "check AWS_SECRET_ACCESS_KEY".to_owned(),
        Some("ExpiredToken" | "InvalidToken") => "check AWS_SESSION_TOKEN".to_owned(),
        Some("RequestTimeTooSkewed") => "correct this host's clock".to_owned(),
        Some("AuthorizationHeaderMalformed") => "check AWS_REGION".to_owned(),
        _ if cause.contains("AccessDenied") => {
            format!("grant the credentials {permission} on the bucket `{bucket}`")
        }
        _ if text.contains("redirect without LOCATION") => "check AWS_REGION".to_owned(),
        _ => "check AWS_ENDPOINT_URL and that the service is running".to_owned(),
    };
    format!("{service}: {cause}; {advice}")
}

/// Describes an error in one line. The rest of a response is omitted, because it can repeat the
/// request's session token.
pub(super) fn describe(error: &object_store::Error) -> String {
    let text = error.to_string();
    if let Some(code) = element(&text, "Code") {
        return match element(&text, "Message") {
            Some(message) => format!("{code}: {}", message.trim_end_matches('.')),
            None => code.to_owned(),
        };
    }
    if let Some((_, response)) = text.split_once("non-2xx status code: ") {
        return format!("HTTP {}", response.split(':').next().unwrap_or_default());
    }
    if let Some(explanation) = standfast_http_client::configuration_error(error) {
        return explanation;
    }
    let causes = std::iter::successors(Some(error as &dyn Error), |cause| (*cause).source());
    match causes.last() {
        Some(cause) if text.contains("HTTP error") => cause.to_string(),
        Some(_) | None => text,
    }
}

fn element<'a>(xml: &'a str, name: &str) -> Option<&'a str> {
    Some(xml.split_once(&format!("<{name}>"))?.1.split_once('<')?.0)
}

#[cfg(test)]
mod tests {
    use super::*;

    fn settings(variables: &[(&str, &str)]) -> Result<Settings, String> {
        Settings::new(variables.iter().map(|&(name, value)| (name.into(), value.into())).collect())
    }

    #[test]
    fn a_location_is_a_bucket_and_an_optional_prefix() {
        for (location, prefix) in [("b", ""), ("b/", ""), ("b/x/y", "x/y"), ("b/x/", "x")] {
            assert_eq!(parse_location(location), Ok(("b", BlobPath::from(prefix))));
        }
        for location in ["", "/x", "host:9000/b", "a b", "..", "b/x//y", "b/../x"] {
            assert!(parse_location(location).is_err(), "{location}");
        }
    }

    #[test]
    fn an_invalid_variable_is_named() {
        for (name, value, expected) in [
            ("AWS_ENDPOINT_URL", "minio:9000", "AWS_ENDPOINT_URL"),
            ("AWS_ENDPOINT_URL_S3", "http://key:s3cret@minio", "AWS_ENDPOINT_URL_S3"),
            ("AWS_REGION", "eu west", "AWS_REGION"),
            ("AWS_SESSION_TOKEN", "s3cret\nmore", "AWS_SESSION_TOKEN"),
            ("AWS_SECRET_ACCESS_KEY", "s3cret", "AWS_ACCESS_KEY_ID"),
            ("AWS_EC2_METADATA_DISABLED", "true", "found no credentials"),
        ] {
            let error = settings(&[(name, value)]).err().unwrap();
            assert!(error.contains(expected) && !error.contains("s3cret"), "{name}: {error}");
        }
    }

    #[test]
    fn the_most_specific_endpoint_that_is_not_empty_applies() {
        let mut variables = [("AWS_ENDPOINT_URL", "http://a/\n"), ("AWS_ENDPOINT_URL_S3", "")];
        assert_eq!(settings(&variables).unwrap().service(), "http://a");
        variables[1].1 = "https://b:9000";
        assert_eq!(settings(&variables).unwrap().service(), "https://b:9000");
    }

    #[test]
    fn a_description_omits_the_signed_request() {
        let body = "<Error><Code>SignatureDoesNotMatch</Code><Message>Wrong.</Message>\
                    <CanonicalRequest>x-amz-security-token:s3cret</CanonicalRequest></Error>";
        let error = object_store::Error::Generic { store: "S3", source: body.into() };
        assert_eq!(describe(&error), "SignatureDoesNotMatch: Wrong");
    }
}
