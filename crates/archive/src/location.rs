//! The place of an archive, as operators write it: a directory or an S3 URL. It never contains a secret.

use std::{fmt, path::PathBuf, str::FromStr};

/// The place of an archive: `/mnt/backups`, or `s3://bucket/prefix?endpoint=URL&region=NAME`.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Location {
    text: String,
    pub(crate) kind: Kind,
}

#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) enum Kind {
    Directory(PathBuf),
    S3(S3),
}

#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct S3 {
    pub bucket: String,
    pub prefix: String,
    pub endpoint: Option<String>,
    pub region: Option<String>,
}

impl Location {
    /// Returns the directory, unless the archive is in S3.
    pub fn directory(&self) -> Option<&std::path::Path> {
        match &self.kind {
            Kind::Directory(path) => Some(path),
            Kind::S3(_) => None,
        }
    }
}

impl FromStr for Location {
    /// A reason that does not repeat the text, which may contain a secret.
    type Err = &'static str;

    fn from_str(text: &str) -> Result<Self, Self::Err> {
        let kind = match text.split_once("://") {
            _ if text.is_empty() => return Err("must be a directory or s3://bucket/prefix"),
            None => Kind::Directory(text.into()),
            Some(("file", path)) => Kind::Directory(path.into()),
            Some(("s3", rest)) => s3(rest)?,
            Some(_) => {
                return Err(
                    "must be a directory or s3://bucket/prefix; for a server other than AWS, append \
                            ?endpoint=https://host:port",
                );
            }
        };
        Ok(Self { text: text.to_owned(), kind })
    }
}

fn s3(rest: &str) -> Result<Kind, &'static str> {
    if rest.contains('@') {
        return Err("must not contain credentials; set AWS_ACCESS_KEY_ID and AWS_SECRET_ACCESS_KEY instead");
    }
    let (path, query) = rest.split_once('?').unwrap_or((rest, ""));
    let (bucket, prefix) = path.split_once('/').unwrap_or((path, ""));
    if !is_word(bucket) {
        return Err("must name a bucket, as in s3://bucket/prefix");
    }
    let mut endpoint = None;
    let mut region = None;
    for parameter in query.split('&').filter(|parameter| !parameter.is_empty()) {
        match parameter.split_once('=') {
            Some(("endpoint", url)) if is_http_url(url) => endpoint = Some(url.to_owned()),
            Some(("endpoint", _)) => return Err("must have an endpoint such as https://host:port"),
            // The region becomes part of the server's name.
            Some(("region", name)) if is_word(name) => region = Some(name.to_owned()),
            Some(("region", _)) => return Err("must have a region such as eu-central-1"),
            _ => return Err("may only have the parameters `endpoint` and `region`"),
        }
    }
    let bucket = bucket.to_owned();
    let prefix = prefix.trim_matches('/').to_owned();
    Ok(Kind::S3(S3 { bucket, prefix, endpoint, region }))
}

fn is_word(text: &str) -> bool {
    !text.is_empty() && text.bytes().all(|byte| byte.is_ascii_alphanumeric() || b"-._".contains(&byte))
}

fn is_http_url(text: &str) -> bool {
    let has_scheme = text.starts_with("http://") || text.starts_with("https://");
    has_scheme && !text.contains(char::is_whitespace) && reqwest::Url::parse(text).is_ok()
}

impl fmt::Display for Location {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&self.text)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn locations_are_directories_or_buckets_without_secrets() {
        let kind = |text: &str| text.parse::<Location>().map(|location| location.kind);
        assert_eq!(kind("file:///mnt/b"), Ok(Kind::Directory("/mnt/b".into())));
        let (endpoint, region) = (Some("http://s3:9000".to_owned()), Some("eu".to_owned()));
        assert_eq!(
            kind("s3://acme/a/b/?endpoint=http://s3:9000&region=eu"),
            Ok(Kind::S3(S3 { bucket: "acme".into(), prefix: "a/b".into(), endpoint, region }))
        );
        for wrong in [
            "",
            "gs://a",
            "s3://",
            "s3://id:hush@a",
            "s3://a?secret=hush",
            "s3://a?endpoint=s3:9000",
            "s3://a?region=host/",
        ] {
            assert!(!kind(wrong).unwrap_err().contains("hush"), "{wrong}");
        }
    }
}
