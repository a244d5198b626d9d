//! The options for browsers and outside systems that call the API.

use clap::Args;
use reqwest::Url;
use standfast_api::WebSettings;

#[derive(Args, Debug)]
pub struct WebArgs {
    /// Origin whose pages may use scoped tokens; may be repeated
    #[arg(long = "allow-origin", env = "STANDFAST_ALLOW_ORIGIN", value_name = "ORIGIN")]
    #[arg(hide_env_values = true, value_delimiter = ',', value_parser = origin)]
    allowed_origins: Vec<String>,
    /// Address of the API in callback URLs and approval links
    #[arg(long, env = "STANDFAST_PUBLIC_URL", value_name = "URL", hide_env_values = true)]
    #[arg(value_parser = base_url)]
    public_url: Option<Url>,
}

impl From<WebArgs> for WebSettings {
    fn from(WebArgs { allowed_origins, public_url }: WebArgs) -> Self {
        let public_url = public_url.map(|url| url.as_str().trim_end_matches('/').to_owned());
        Self { allowed_origins, public_url }
    }
}

fn base_url(text: &str) -> Result<Url, &'static str> {
    let is_plain = |url: &Url| {
        matches!(url.scheme(), "http" | "https") && !text.contains(['*', '?', '#', '@'])
    };
    let url = Url::parse(text.trim()).ok().filter(is_plain);
    url.ok_or("expected a scheme and one host, such as https://app.example.com")
}

fn origin(text: &str) -> Result<String, &'static str> {
    let url = Some(base_url(text)?).filter(|url| url.path() == "/");
    url.map(|url| url.origin().ascii_serialization()).ok_or("an origin has no path")
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_origin_is_stored_as_browsers_send_it() {
        assert_eq!(origin(" HTTPS://App.example:443/").unwrap(), "https://app.example");
        for text in ["*", "null", "localhost:3000", "https://*.example", "https://a.example/chat"] {
            assert!(origin(text).is_err(), "{text}");
        }
    }
}
