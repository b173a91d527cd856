//! Creates the tokens of Amazon MSK with IAM. A token is a presigned URL (Signature Version 4) in
//! base64, with which the broker asks AWS who the client is.

use std::error::Error;
use std::time::Duration;

use aws_credential_types::Credentials;
use aws_sigv4::http_request::{
    SignableBody, SignableRequest, SignatureLocation, SigningSettings, sign,
};
use aws_sigv4::sign::v4::SigningParams;
use base64::Engine as _;
use base64::engine::general_purpose::URL_SAFE_NO_PAD;
use bytes::Bytes;
use reqsign_aws_core::{
    AssumeRoleWithWebIdentityCredentialProvider, Credential, ECSCredentialProvider,
    EnvCredentialProvider, IMDSv2CredentialProvider, ProfileCredentialProvider,
};
use reqsign_core::time::Timestamp;
use reqsign_core::{Context, Env, FileRead, HttpSend, OsEnv, ProvideCredentialDyn};
use reqwest::redirect::Policy;
use sluice_runtime::{http_client_builder, root_cause, send_request};
use sluice_types::KafkaTokenError;
use tokio::time::{Instant, timeout};

use super::request::{OauthToken, REQUEST_TIMEOUT};

/// How long a token is valid, as with AWS's own signers.
const LIFETIME_SECONDS: i64 = 900;

pub(super) async fn create_token(region: &str) -> Result<OauthToken, KafkaTokenError> {
    let found = timeout(REQUEST_TIMEOUT, find_credential(OsEnv)).await;
    let found = found.unwrap_or_else(|_| Err("their source does not respond in time".to_owned()));
    let credential = found.map_err(KafkaTokenError::NoAwsCredentials)?;
    let now = Timestamp::now();
    let remaining = credential
        .expires_in
        .map(|end| end.as_second() - now.as_second());
    let seconds = remaining.unwrap_or(i64::MAX).clamp(0, LIFETIME_SECONDS);
    if seconds == 0 {
        let reason = "they have expired".to_owned();
        return Err(KafkaTokenError::NoAwsCredentials(reason));
    }
    let unusable = |error| KafkaTokenError::NoAwsCredentials(format!("they cannot sign: {error}"));
    let url = presigned_url(&credential, region, now).map_err(unusable)?;
    Ok(OauthToken {
        value: URL_SAFE_NO_PAD.encode(url),
        client_id: credential.access_key_id,
        extensions: Vec::new(),
        requested_at: Instant::now(),
        lifetime: Duration::from_secs(seconds.unsigned_abs()),
    })
}

/// Returns the credentials of the first source that is configured. If that one fails, the others
/// are not tried: a pod would get the rights of its machine.
async fn find_credential(env: impl Env) -> Result<Credential, String> {
    let session = env
        .var("AWS_ROLE_SESSION_NAME")
        .unwrap_or("sluice".to_owned());
    let profile = env.var("AWS_PROFILE").filter(|name| !name.is_empty());
    let context = Context::new()
        .with_env(env)
        .with_file_read(Io)
        .with_http_send(Io);
    let web_identity = AssumeRoleWithWebIdentityCredentialProvider::new();
    let sources: [(_, &dyn ProvideCredentialDyn<Credential = Credential>); 5] = [
        ("environment", &EnvCredentialProvider::new()),
        (
            "web identity",
            &web_identity.with_role_session_name(session),
        ),
        ("profile", &ProfileCredentialProvider::new()),
        ("container", &ECSCredentialProvider::new()),
        (
            "none is configured; instance metadata",
            &IMDSv2CredentialProvider::new(),
        ),
    ];
    for (name, source) in sources {
        let found = source.provide_credential_dyn(&context).await;
        if let Some(found) = found.map_err(|error| format!("{name}: {}", root_cause(&error)))? {
            return Ok(found);
        }
        if let ("profile", Some(profile)) = (name, &profile) {
            return Err(format!("profile: {profile} (AWS_PROFILE) has no keys"));
        }
    }
    Err("none is configured".to_owned())
}

/// Signs `GET /?Action=kafka-cluster:Connect`. reqsign cannot do that: it presigns only as S3 wants
/// it, with `UNSIGNED-PAYLOAD` in place of the hash of the empty body.
fn presigned_url(
    credential: &Credential,
    region: &str,
    now: Timestamp,
) -> Result<String, Box<dyn Error>> {
    let id = &credential.access_key_id;
    let secret = &credential.secret_access_key;
    let token = credential.session_token.clone();
    let identity = Credentials::new(id, secret, token, None, "sluice").into();
    let mut settings = SigningSettings::default();
    settings.signature_location = SignatureLocation::QueryParams;
    settings.expires_in = Some(Duration::from_secs(LIFETIME_SECONDS.unsigned_abs()));
    let parameters = SigningParams::builder()
        .identity(&identity)
        .region(region)
        .name("kafka-cluster")
        .time(now.as_system_time())
        .settings(settings)
        .build()?;
    let url = format!("https://kafka.{region}.amazonaws.com/?Action=kafka-cluster%3AConnect");
    let unsigned = SignableRequest::new("GET", &url, [].into_iter(), SignableBody::empty())?;
    let (signature, _) = sign(unsigned, &parameters.into())?.into_parts();
    let mut request = http::Request::get(url).body(())?;
    signature.apply_to_request_http1x(&mut request);
    let url = request.uri();
    let version = env!("CARGO_PKG_VERSION");
    Ok(format!("{url}&User-Agent=sluice%2F{version}"))
}

/// The access to files and to the network for the sources of credentials.
#[derive(Debug)]
struct Io;

impl FileRead for Io {
    async fn file_read(&self, path: &str) -> reqsign_core::Result<Vec<u8>> {
        let unreadable = |error| reqsign_core::Error::unexpected(format!("{path}: {error}"));
        tokio::fs::read(path).await.map_err(unreadable)
    }
}

impl HttpSend for Io {
    async fn http_send(
        &self,
        request: http::Request<Bytes>,
    ) -> reqsign_core::Result<http::Response<Bytes>> {
        let mut http = http_client_builder().redirect(Policy::none());
        if request.uri().scheme_str() == Some("http") {
            // The address is on this machine, and a proxy would see the credentials.
            http = http.tls_certs_only([]).no_proxy();
        }
        let failed = reqsign_core::Error::unexpected;
        let http = http.build().map_err(|error| failed(root_cause(&error)))?;
        send_request(&http, request).await.map_err(failed)
    }
}

#[cfg(test)]
mod tests {
    use reqsign_core::StaticEnv;
    use tokio::io::{AsyncBufReadExt, AsyncReadExt, AsyncWriteExt, BufReader};
    use tokio::net::TcpListener;

    use super::*;

    #[test]
    fn the_signature_is_that_of_the_signer_of_aws() {
        // Made with aws-msk-iam-sasl-signer-python 1.0.2.
        for (session_token, signature) in [
            (
                None,
                "4eeb84deff462b22fc38346d34d09f0ad74dea7d9526fe43acbf6ad3b2f55051",
            ),
            (
                Some("a/b+c= d~"),
                "24f33a378f8d921c5e9e990566923136fb997e4475dffa244d81a1d649d25aad",
            ),
        ] {
            let credential = Credential {
                access_key_id: "EXAMPLE".to_owned(),
                secret_access_key: "example/secret".to_owned(),
                session_token: session_token.map(str::to_owned),
                expires_in: None,
            };
            let now = "2027-01-02T03:04:05Z".parse().unwrap();
            let url = presigned_url(&credential, "eu-central-1", now).unwrap();
            assert!(
                url.contains(&format!("&X-Amz-Signature={signature}&")),
                "{url}"
            );
        }
    }

    /// Responds like the endpoints of AWS, each with its own key id. Returns its URL.
    async fn start_aws() -> String {
        let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
        let url = format!("http://{}", listener.local_addr().unwrap());
        let end = "2099-01-01T00:00:00Z";
        let json = move |id| {
            format!(
                r#"{{"Code":"Success","AccessKeyId":"{id}","SecretAccessKey":"s","Token":"t","Expiration":"{end}"}}"#
            )
        };
        tokio::spawn(async move {
            while let Ok((connection, _)) = listener.accept().await {
                let mut connection = BufReader::new(connection);
                let mut head = String::new();
                while connection.read_line(&mut head).await.unwrap() > 2 {}
                let length = head
                    .lines()
                    .find_map(|it| it.strip_prefix("content-length: "));
                let mut form = vec![0; length.map_or(0, |it| it.parse().unwrap())];
                connection.read_exact(&mut form).await.unwrap();
                let form = String::from_utf8(form).unwrap();
                let body = match head.split(' ').nth(1).unwrap() {
                    "/pod" if head.contains("authorization: pod-token") => json("pod"),
                    "/latest/api/token" | "/latest/meta-data/iam/security-credentials/" => {
                        "x".to_owned()
                    }
                    "/latest/meta-data/iam/security-credentials/x" => json("instance"),
                    _ if form.contains("RoleSessionName=sluice") => format!(
                        "<AssumeRoleWithWebIdentityResponse><AssumeRoleWithWebIdentityResult><Credentials>\
                         <AccessKeyId>role</AccessKeyId><SecretAccessKey>s</SecretAccessKey>\
                         <SessionToken>t</SessionToken><Expiration>{end}</Expiration>\
                         </Credentials></AssumeRoleWithWebIdentityResult></AssumeRoleWithWebIdentityResponse>"
                    ),
                    _ => continue,
                };
                let response = format!("HTTP/1.1 200 OK\r\nconnection: close\r\n\r\n{body}");
                connection.write_all(response.as_bytes()).await.unwrap();
            }
        });
        url
    }

    #[tokio::test]
    async fn a_pod_has_its_own_credentials_or_none_and_never_those_of_its_machine() {
        let url = start_aws().await;
        let key_id = async |variables: String| {
            let variables = format!("EC2_METADATA_SERVICE_ENDPOINT={url} {variables}");
            let envs = variables.split(' ').filter_map(|it| it.split_once('='));
            let envs = envs.map(|(name, value)| (format!("AWS_{name}"), value.to_owned()));
            let env = StaticEnv {
                home_dir: None,
                envs: envs.collect(),
            };
            find_credential(env).await.map(|it| it.access_key_id)
        };
        assert_eq!(key_id(String::new()).await.unwrap(), "instance");
        let pod = format!("CONTAINER_CREDENTIALS_FULL_URI={url}/pod CONTAINER_AUTHORIZATION_TOKEN");
        assert_eq!(key_id(format!("{pod}=pod-token")).await.unwrap(), "pod");
        let refused = key_id(format!("{pod}=wrong")).await.unwrap_err();
        assert!(refused.starts_with("container: "), "{refused}");
        let refused = key_id("PROFILE=sso".to_owned()).await.unwrap_err();
        assert!(refused.starts_with("profile: "), "{refused}");
        // Any short file serves as the token.
        let role = format!(
            "ROLE_ARN=arn:aws:iam::111122223333:role/r ENDPOINT_URL_STS={url} REGION=eu-central-1 \
             WEB_IDENTITY_TOKEN_FILE=../../rust-toolchain.toml"
        );
        assert_eq!(key_id(role).await.unwrap(), "role");
    }
}
