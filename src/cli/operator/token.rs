//! `fastpaca token`: signs a token for a browser, as a backend would. It asks no node.

use clap::{ArgGroup, Args};
use serde_json::json;

use crate::api::{check_claims, sign_token};
use crate::cli::arguments::seconds;
use crate::clock::now_ms;
use crate::config::{Config, Secret, read_keys};

#[derive(Debug, Args)]
#[command(group = ArgGroup::new("reach").required(true))]
pub(crate) struct TokenArgs {
    /// Name of the key that signs. Its secret is read from FASTPACA_KEYS_FILE, or else from FASTPACA_API_KEY.
    #[arg(long, value_name = "NAME")]
    key: String,
    /// The user, whom limits apply to.
    #[arg(long, value_name = "USER")]
    sub: String,
    /// The conversation that the token may read.
    #[arg(long, value_name = "ID", group = "reach")]
    conversation: Option<String>,
    /// The token may read and list all conversations with this ID prefix, which ends in /.
    #[arg(long, group = "reach")]
    prefix: Option<String>,
    /// What the token sees.
    #[arg(long, default_value = "text", value_parser = ["text", "messages", "all"])]
    see: String,
    /// A visible key of the conversation's metadata. May be repeated.
    #[arg(long, value_name = "KEY")]
    metadata: Vec<String>,
    /// Make a share token, which sees only the transcript as it was at this version.
    #[arg(long, value_name = "VERSION", conflicts_with_all = ["prefix", "stop"])]
    at_version: Option<u64>,
    /// The fingerprint of that version, which tells it from the same version after a restore or an import.
    #[arg(long, requires = "at_version")]
    fingerprint: Option<String>,
    /// The token may stop replies.
    #[arg(long)]
    stop: bool,
    /// How long the token is valid: at most 1h, and at most 60s for use in a URL.
    #[arg(long, value_name = "DURATION", default_value = "15min", value_parser = seconds)]
    expires_in: u64,
    /// How long a stream may stay open: at most 1h. By default, until the token expires.
    #[arg(long, value_name = "DURATION", value_parser = seconds)]
    follow_for: Option<u64>,
}

pub(crate) fn run(args: &TokenArgs, config: &Config) -> Result<String, String> {
    let (secret, key_prefix) = signing_key(&args.key, config)?;
    let after = |seconds: u64| (now_ms() / 1_000).saturating_add(seconds);
    let mut claims = json!({
        "aud": if args.at_version.is_some() { "fastpaca-share" } else { "fastpaca" }, "at_version": args.at_version,
        "fingerprint": args.fingerprint, "sub": args.sub, "exp": after(args.expires_in),
        "conversation": args.conversation, "prefix": args.prefix,
        "see": args.see, "metadata": args.metadata, "stop": args.stop,
        "follow_until": args.follow_for.map(after),
    });
    if let Some(claims) = claims.as_object_mut() {
        claims.retain(|_, claim| !claim.is_null());
    }
    check_claims(&claims, key_prefix.as_deref())
        .map_err(|why| format!("nodes would reject this token: {why}"))?;
    Ok(sign_token(&claims, &args.key, &secret)? + "\n")
}

/// The secret of a key, and its prefix if that is known.
fn signing_key(name: &str, config: &Config) -> Result<(Secret, Option<String>), String> {
    let Some(path) = &config.keys_file else {
        let secret = config
            .api_keys
            .first()
            .ok_or("set FASTPACA_KEYS_FILE, or FASTPACA_API_KEY to the key's secret")?;
        return Ok((secret.clone(), None));
    };
    let keys = read_keys(path).map_err(|error| error.to_string())?;
    let key = keys.into_iter().find(|key| key.name == name);
    let key = key.ok_or_else(|| format!("{} has no key {name:?}", path.display()))?;
    if !key.rights.read {
        return Err(format!("key {name:?} may not read, so its tokens could do nothing"));
    }
    Ok((key.secret, key.prefix))
}
