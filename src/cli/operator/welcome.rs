//! The text that a server prints when it is started at a terminal.

use std::path;

use crate::cli::show;
use crate::client::url_of;
use crate::config::Config;
use crate::version;

/// The URL that commands use by default.
const DEFAULT_URL: &str = "http://127.0.0.1:4000";

/// Says where the API, the console and the data are, and who has access. `program` is the path by which the
/// server was started, because a freshly built binary is not on the `PATH` yet.
pub(crate) fn text(program: &str, config: &Config) -> String {
    let program = show::argument(program);
    let url = url_of(config);
    let data = path::absolute(&config.data_dir).unwrap_or_else(|_| config.data_dir.clone());
    let console = if config.console { format!("{url}/console") } else { "off (FASTPACA_CONSOLE)".to_owned() };
    let access = if !config.api_keys.is_empty() {
        "with an API key of FASTPACA_API_KEY".to_owned()
    } else {
        let who = match (config.listen.ip().is_loopback(), config.trust_network) {
            (true, _) => "on this machine",
            (false, false) => "on a nearby network",
            (false, true) => "who reaches this port",
        };
        format!("no API key is set: everybody {who} can read and write everything; FASTPACA_API_KEY sets one")
    };
    let elsewhere = if url == DEFAULT_URL { String::new() } else { format!(" --url {url}") };
    format!(
        "fastpaca {}, node {}\n  API      {url}\n  console  {console}\n  data     {}\n  access   {access}\n  try      \
         {program} append hello --create 'first message'{elsewhere}\n  stop     Ctrl-C\n",
        version::text(),
        config.node_name,
        data.display(),
    )
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::config::Secret;

    #[test]
    fn it_names_the_addresses_the_data_and_the_access() {
        let mut config = Config::for_test("/var/lib/fastpaca");
        config.listen = ([0, 0, 0, 0], 4000).into();
        let said = text("target/release/fastpaca", &config);
        assert!(
            said.contains("http://127.0.0.1:4000/console") && said.contains("/var/lib/fastpaca"),
            "{said}"
        );
        assert!(said.contains("no API key is set"), "{said}");
        assert!(said.contains("  target/release/fastpaca append "), "{said}");
        assert!(text("/my programs/fastpaca", &config).contains("  '/my programs/fastpaca' append "));
        config.api_keys = vec![Secret::new("hunter2")];
        let said = text("target/release/fastpaca", &config);
        assert!(!said.contains("no API key") && !said.contains("hunter2"), "{said}");
    }
}
