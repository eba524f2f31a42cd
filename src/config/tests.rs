use super::field::Field;
use super::*;
use proptest::prelude::*;

fn load<const N: usize>(
    file: Option<&str>,
    environment: [(&str, &str); N],
) -> Result<LoadedConfig, ConfigError> {
    let dir = tempfile::tempdir().expect("a temporary directory");
    let path = file.map(|text| {
        let path = dir.path().join("fastpaca.toml");
        fs::write(&path, text).expect("the file is written");
        path
    });
    LoadedConfig::load(path.as_deref(), &environment)
}

fn message<const N: usize>(file: Option<&str>, environment: [(&str, &str); N]) -> String {
    let text = load(file, environment).expect_err("rejected").to_string();
    assert_eq!(text.lines().count(), 1, "one line: {text}");
    text
}

#[test]
fn every_default_is_accepted_by_its_own_parser_and_the_defaults_agree_with_each_other() {
    for setting in SETTINGS {
        let mut config = Config::unset();
        let mut field = (setting.field)(&mut config);
        let text = setting.default.unwrap_or(setting.example);
        assert!(field.parse(text).is_ok(), "{} = {text}", setting.key);
    }
    defaults().check().expect("the defaults fit each other");
}

#[test]
fn every_setting_has_its_own_field() {
    for (i, setting) in SETTINGS.iter().enumerate() {
        let mut config = Config::unset();
        // Setting one field must not change what another setting shows.
        let before: Vec<String> = SETTINGS.iter().map(|s| (s.field)(&mut config).show()).collect();
        (setting.field)(&mut config).parse(setting.default.unwrap_or(setting.example)).expect("accepted");
        let after: Vec<String> = SETTINGS.iter().map(|s| (s.field)(&mut config).show()).collect();
        let changed: Vec<usize> = (0..SETTINGS.len()).filter(|j| before[*j] != after[*j]).collect();
        assert!(changed.iter().all(|j| *j == i), "{} also sets {changed:?}", setting.key);
    }
}

#[test]
fn the_environment_wins_over_the_file_and_the_file_over_the_default() {
    let file = Some("stream_max_connections = 7\nsegment_bytes = \"128MiB\"\nmetrics_public = false\n");
    let settings = load(file, [("FASTPACA_STREAM_MAX_CONNECTIONS", "9"), ("PATH", "/bin")]).expect("loads");
    let config = settings.config();
    assert_eq!(config.stream_max_connections, 9);
    assert_eq!(config.segment_bytes, 128 << 20);
    assert!(!config.metrics_public);
    assert_eq!(config.body_max_bytes, 8 << 20);
    let text = settings.render();
    let line = |key: &str| text.lines().find(|line| line.starts_with(key)).expect("every setting is shown");
    assert!(line("stream_max_connections = 9 ").ends_with("# environment: FASTPACA_STREAM_MAX_CONNECTIONS"));
    assert!(line("segment_bytes = \"128MiB\" ").ends_with("# file"));
    assert!(line("body_max_bytes = \"8MiB\" ").ends_with("# default"));
}

#[test]
fn the_default_limit_of_a_message_follows_a_lower_limit_of_batches() {
    let batch = ("FASTPACA_BATCH_BODY_MAX_BYTES", "2MiB");
    assert_eq!(load(None, [batch]).expect("loads").config().body_max_bytes, 2 << 20);
    assert!(message(None, [batch, ("FASTPACA_BODY_MAX_BYTES", "8MiB")]).contains("at least body_max_bytes"));
}

#[test]
fn the_printed_settings_load_as_a_file() {
    let first =
        load(None, [("FASTPACA_NODE_NAME", "n-1"), ("FASTPACA_RATE_LIMIT_PER_SECOND", "10")]).expect("loads");
    let again = load(Some(&first.render()), []).expect("its own output loads");
    assert_eq!(again.config(), first.config());
}

#[test]
fn secrets_are_never_printed() {
    let settings = load(None, [("FASTPACA_API_KEY", "hunter2, hunter3")]).expect("loads");
    assert_eq!(settings.config().api_keys[1].expose(), "hunter3");
    assert!(settings.render().contains("api_key = \"***,***\""));
    assert!(!format!("{:?}{}", settings.config(), settings.render()).contains("hunter"));
    assert!(!message(None, [("FASTPACA_API_KEY", "hunter2,,")]).contains("hunter"));
    assert!(!message(None, [("FASTPACA_APIKEY", "hunter2")]).contains("hunter"));
    assert!(!message(Some("api_key = [\"hunter2\", \"\"]"), []).contains("hunter"));
}

/// A node that is started with an unchanged sample would have a key that everybody knows.
#[test]
fn secrets_in_the_samples_are_rejected() {
    let samples = [include_str!("../../docker/kubernetes/fastpaca.yaml"), &sample()];
    for (name, key) in [("FASTPACA_API_KEY", "api_key"), ("FASTPACA_CLUSTER_SECRET", "cluster_secret")] {
        for sample in samples {
            let lines = sample.lines().map(|line| line.trim().trim_start_matches('#'));
            let mut rest = lines.filter_map(|line| line.strip_prefix(name).or(line.strip_prefix(key)));
            let value = rest.find_map(|rest| rest.trim_start().strip_prefix([':', '=']));
            let value = value.expect("every sample sets it");
            let settings = load(None, [(name, value)]).expect("enough for commands");
            let text = settings.prepare().expect_err("not for a node").to_string();
            assert!(text.starts_with(name) && text.contains("in the documentation"), "{text}");
            assert_eq!(text.lines().count(), 1, "{text}");
        }
    }
}

#[test]
fn too_many_secrets_are_rejected() {
    let secrets = |count: usize| vec!["hunter2"; count].join(",");
    let most = secrets(CLUSTER_SECRETS_MAX);
    assert!(load(None, [("FASTPACA_CLUSTER_SECRET", &most)]).is_ok());
    assert!(load(None, [("FASTPACA_API_KEY", &secrets(CLUSTER_SECRETS_MAX + 1))]).is_ok());
    let text = message(None, [("FASTPACA_CLUSTER_SECRET", &secrets(CLUSTER_SECRETS_MAX + 1))]);
    assert!(
        text.starts_with("FASTPACA_CLUSTER_SECRET") && text.contains("17 secrets: expected at most 16"),
        "{text}"
    );
    assert!(!text.contains("hunter"), "{text}");
}

#[test]
fn an_error_names_the_setting_the_value_and_what_is_accepted() {
    let text = message(None, [("FASTPACA_TOKEN_ESTIMATOR", "tiktoken:llama")]);
    assert!(
        text.starts_with("FASTPACA_TOKEN_ESTIMATOR = \"tiktoken:llama\": expected tiktoken:MODEL"),
        "{text}"
    );
    assert!(text.contains("o200k_base") && text.contains("chars:N"), "{text}");

    let text = message(Some("listen = 4000"), []);
    assert!(
        text.starts_with("listen in the file (or FASTPACA_LISTEN) = \"4000\": expected an IP address"),
        "{text}"
    );

    let text = message(None, [("FASTPACA_SEGMENT_BYTES", "64Mb")]);
    assert!(text.ends_with("expected bytes, or a size such as 64MiB, from 1MiB to 1GiB"), "{text}");

    let text = message(None, [("FASTPACA_SEGMENT_BYTES", "8MiB")]);
    assert!(
        text.contains("segment_bytes") && text.contains("twice batch_body_max_bytes (8388608)"),
        "{text}"
    );

    let text = message(None, [("FASTPACA_TAIL_KEEP", "50")]);
    assert!(text.starts_with("FASTPACA_TAIL_KEEP") && text.contains("because postgres_url is"), "{text}");

    for keys in ["", "user,", "user,user", "a,b,c,d,e,f,g,h,i"] {
        let text = message(None, [("FASTPACA_INDEXED_METADATA", keys)]);
        assert!(
            text.ends_with("expected 1 to 8 different keys, comma-separated, without brackets or a comment"),
            "{text}"
        );
    }
    let settings = load(None, [("FASTPACA_INDEXED_METADATA", "user, tenant id")]).expect("loads");
    assert_eq!(settings.config().indexed_metadata, ["user", "tenant id"]);

    let text = message(None, [("FASTPACA_LOG", "inof")]);
    assert!(text.contains("\"inof\"") && text.contains("LEVEL"), "{text}");
}

#[test]
fn unknown_names_are_rejected_with_the_nearest_known_one() {
    let text = message(None, [("FASTPACA_STREAM_MAX_CONECTIONS", "5")]);
    assert!(text.contains("did you mean FASTPACA_STREAM_MAX_CONNECTIONS?"), "{text}");
    let text = message(None, [("FASTPACA_listen", "0.0.0.0:1")]);
    assert!(text.starts_with("FASTPACA_listen"), "{text}");
    let text = message(Some("lisen = \"0.0.0.0:1\""), []);
    assert!(text.contains("lisen") && text.contains("did you mean listen?"), "{text}");
    let text = message(Some("[limits]\nmax = 1"), []);
    assert!(text.contains("limits"), "{text}");
}

#[test]
fn a_file_that_is_missing_or_is_no_toml_is_rejected() {
    let missing =
        LoadedConfig::load(Some(Path::new("/nowhere/f.toml")), &[]).expect_err("missing").to_string();
    assert!(missing.contains("/nowhere/f.toml"), "{missing}");
    let text = message(Some("listen = \"0.0.0.0:4000\"\nlog = \n"), []);
    assert!(text.contains("line 2"), "{text}");
}

#[test]
fn variables_of_a_kubernetes_service_are_ignored() {
    let settings = load(
        None,
        [
            ("FASTPACA_SERVICE_HOST", "10.0.0.1"),
            ("FASTPACA_SERVICE_PORT", "4000"),
            ("FASTPACA_SERVICE_PORT_HTTP", "4000"),
            ("FASTPACA_PORT", "tcp://10.0.0.1:4000"),
            ("FASTPACA_PORT_4000_TCP", "tcp://10.0.0.1:4000"),
            ("FASTPACA_PORT_4000_TCP_ADDR", "10.0.0.1"),
            ("FASTPACA_PEERS_PORT_4000_TCP_PROTO", "tcp"),
        ],
    );
    settings.expect("ignored");
    let text = message(None, [("FASTPACA_PORT", "4000")]);
    assert!(text.contains("the port is part of FASTPACA_LISTEN, such as 0.0.0.0:4000"), "{text}");
    let text = message(Some("port = 4000"), []);
    assert!(text.contains("the port is part of listen, such as"), "{text}");
}

#[test]
fn a_generated_name_is_kept_and_a_given_one_wins() {
    let dir = tempfile::tempdir().expect("a temporary directory");
    let home = dir.path().join("deep/data");
    let at = home.to_str().expect("UTF-8");
    let start = || LoadedConfig::load(None, &[("FASTPACA_DATA_DIR", at)]).expect("loads");
    let first = start().prepare().expect("writable").node_name;
    assert!(uuid::Uuid::parse_str(&first).is_ok(), "{first}");
    assert_eq!(start().prepare().expect("writable").node_name, first);
    assert!(start().render().contains(&format!("node_name = \"{first}\"  # data directory")));
    let given =
        LoadedConfig::load(None, &[("FASTPACA_DATA_DIR", at), ("FASTPACA_NODE_NAME", "a")]).expect("loads");
    assert_eq!(given.prepare().expect("writable").node_name, "a");
}

#[test]
fn simultaneous_first_starts_get_the_same_name() {
    for _ in 0..10 {
        let dir = tempfile::tempdir().expect("a temporary directory");
        let at = dir.path().join("data");
        let load = || LoadedConfig::load(None, &[("FASTPACA_DATA_DIR", at.to_str().expect("UTF-8"))]);
        let loaded = [(); 4].map(|()| load().expect("loads"));
        let starts =
            loaded.map(|loaded| std::thread::spawn(|| loaded.prepare().expect("writable").node_name));
        let names = starts.map(|start| start.join().expect("it starts"));
        let kept = load().expect("loads").config().node_name.clone();
        assert!(names.iter().all(|name| *name == kept), "{names:?}, {kept}");
    }
}

#[test]
fn a_data_directory_that_cannot_be_written_is_rejected() {
    let dir = tempfile::tempdir().expect("a temporary directory");
    let file = dir.path().join("file");
    fs::write(&file, "").expect("written");
    let at = file.join("data");
    let settings =
        LoadedConfig::load(None, &[("FASTPACA_DATA_DIR", at.to_str().expect("UTF-8"))]).expect("loads");
    let text = settings.prepare().expect_err("not a directory").to_string();
    assert!(text.starts_with("FASTPACA_DATA_DIR") && text.contains(at.to_str().expect("UTF-8")), "{text}");
    assert_eq!(text.lines().count(), 1);
}

#[test]
fn seeds_are_hosts_with_ports() {
    let seeds =
        |text: &str| load(None, [("FASTPACA_CLUSTER_SEED", text)]).map(|s| s.config().cluster_seeds.clone());
    let good = seeds("a-1.example.org:4000, 10.0.0.1:1,[fd00::1]:65535").expect("loads");
    assert_eq!(good, ["a-1.example.org:4000", "10.0.0.1:1", "[fd00::1]:65535"]);
    assert_eq!(seeds("http://a:1, https://b:2/").expect("loads"), ["a:1", "b:2"]);
    for bad in [
        "",
        "a",
        "a:",
        ":1",
        "a:0",
        "a:70000",
        "a:1,",
        "fd00::1:4000",
        "[x]:1",
        "a b:1",
        "http://a",
        "http://a:1/v1",
    ] {
        assert!(seeds(bad).is_err(), "{bad:?}");
    }
}

#[test]
fn tls_needs_both_files_and_they_must_be_valid() {
    let text = message(None, [("FASTPACA_TLS_CERT", "/nowhere")]);
    assert!(text.starts_with("FASTPACA_TLS_KEY") && text.contains("tls_cert is set"), "{text}");
    let authority =
        LoadedConfig::load(None, &[("FASTPACA_TLS_CA", "/nowhere")]).expect("enough for commands");
    let text = authority.prepare().expect_err("not for a node").to_string();
    assert!(text.starts_with("FASTPACA_TLS_CERT"), "{text}");
    let dir = tempfile::tempdir().expect("a temporary directory");
    let at = dir.path().to_str().expect("UTF-8");
    let files =
        [("FASTPACA_DATA_DIR", at), ("FASTPACA_TLS_CERT", "/nowhere"), ("FASTPACA_TLS_KEY", "/nowhere.key")];
    let settings = LoadedConfig::load(None, &files).expect("loads");
    let text = settings.prepare().expect_err("no such file").to_string();
    assert!(text.starts_with("FASTPACA_TLS_CERT (or tls_cert in the file) = \"/nowhere\""), "{text}");
    assert_eq!(text.lines().count(), 1);
}

/// `docker --env-file` passes quotes on, and lines of files from Windows end in `\r`.
#[test]
fn quotes_and_whitespace_around_a_variable_are_removed() {
    for (open, close) in [("\"", "\""), ("'", "'"), ("", " "), ("", "\r"), ("\"", "\"\r")] {
        let around = |value: &str| format!("{open}{value}{close}");
        let values = ["/var/lib/fastpaca", "node-1", "0.0.0.0:80", "64MiB", "a:1,b:2", "postgres://u:p@h/d"]
            .map(around);
        let names = ["DATA_DIR", "NODE_NAME", "LISTEN", "SEGMENT_BYTES", "CLUSTER_SEED", "POSTGRES_URL"];
        let names = names.map(|name| format!("FASTPACA_{name}"));
        let variables: [(&str, &str); 6] = std::array::from_fn(|at| (&*names[at], &*values[at]));
        let settings = load(None, variables).expect("loads");
        let config = settings.config();
        assert_eq!(config.data_dir, Path::new("/var/lib/fastpaca"));
        assert_eq!(
            (&*config.node_name, config.listen.port(), config.segment_bytes),
            ("node-1", 80, 64 << 20)
        );
        assert_eq!(config.cluster_seeds, ["a:1", "b:2"]);
        assert_eq!(config.postgres_url.as_ref().map(Secret::expose), Some("postgres://u:p@h/d"));
    }
}

#[test]
fn items_of_a_list_may_have_quotes() {
    let settings = load(None, [("FASTPACA_INDEXED_METADATA", r#""user", "org""#)]).expect("loads");
    assert_eq!(settings.config().indexed_metadata, ["user", "org"]);
    for wrong in [r#"["user","org"]"#, "user # the owner"] {
        message(None, [("FASTPACA_INDEXED_METADATA", wrong)]);
    }
}

/// Version 0.1.0 kept the quotes as part of the key, so clients may send them, and nodes of that version use
/// them to authenticate.
#[test]
fn keys_are_accepted_without_their_quotes_and_with_them() {
    let keys = |text: &str| {
        let settings = load(None, [("FASTPACA_API_KEY", text)]).expect("loads");
        settings.config().api_keys.iter().map(|key| key.expose().to_owned()).collect::<Vec<_>>()
    };
    assert_eq!(keys("abc\r"), ["abc"]);
    assert_eq!(keys("\"abc\""), ["abc", "\"abc\""]);
    assert_eq!(keys("\"a,b\""), ["a", "b", "\"a", "b\""]);
    assert_eq!(keys("\"a\", 'b'"), ["a", "b", "\"a\"", "'b'"]);
    assert_eq!(keys(r#""a","b""#), ["a", "b", "\"a\"", "\"b\""]);
    message(None, [("FASTPACA_API_KEY", "\"\"")]);
    let most = format!("\"{}\"", vec!["a"; CLUSTER_SECRETS_MAX].join(","));
    load(None, [("FASTPACA_CLUSTER_SECRET", &most)])
        .expect("their quoted forms are no reason to reject them");
}

#[test]
fn a_data_folder_with_quotes_in_its_name_stays_in_use() {
    let dir = tempfile::tempdir().expect("a temporary directory");
    let quoted = format!("{}/data\r", dir.path().display());
    let config = |settings: LoadedConfig| settings.config().clone();
    let first = config(load(None, [("FASTPACA_DATA_DIR", &quoted)]).expect("loads"));
    assert_eq!((&first.data_dir, first.data_dir_as_meant()), (&dir.path().join("data"), None));
    fs::create_dir(&quoted).expect("made");
    let later = config(load(None, [("FASTPACA_DATA_DIR", &quoted)]).expect("loads"));
    assert_eq!(later.data_dir_as_meant(), Some(dir.path().join("data")));
    assert_eq!(later.data_dir, Path::new(&quoted));
}

#[test]
fn paths_for_a_shell_are_rejected_unless_they_exist() {
    for path in ["~/data", "$HOME/data", "\"/data", "/data # on the volume"] {
        let text = message(None, [("FASTPACA_DATA_DIR", path)]);
        assert!(text.starts_with("FASTPACA_DATA_DIR = ") && text.contains("are not replaced"), "{text}");
    }
    let dir = tempfile::tempdir().expect("a temporary directory");
    let disk = dir.path().join("disk #1");
    fs::create_dir(&disk).expect("made");
    load(None, [("FASTPACA_DATA_DIR", disk.to_str().expect("UTF-8"))]).expect("loads");
}

#[test]
fn a_node_needs_files_for_all_its_connections() {
    let settings = load(None, [("FASTPACA_MAX_CONNECTIONS", "5000")]).expect("loads");
    assert_eq!(settings.config().open_files_needed(), 6_024);
}

#[test]
fn with_few_files_clients_get_fewer_connections() {
    let settings = load(None, [("FASTPACA_MAX_CONNECTIONS", "5000")]).expect("loads");
    for (open_files, of_all, of_one) in
        [(6_024, 5_000, 2_048), (6_000, 4_976, 2_048), (2_048, 1_024, 1_024), (256, 128, 128), (0, 1, 1)]
    {
        let mut config = settings.config().clone();
        config.fit_into(open_files);
        let limits = (config.max_connections, config.max_connections_per_address);
        assert_eq!(limits, (of_all, of_one), "{open_files} files");
    }
}

#[test]
fn common_spellings_are_read() {
    let settings = load(
        None,
        [
            ("FASTPACA_CONSOLE", "no"),
            ("FASTPACA_METRICS_PUBLIC", "TRUE"),
            ("FASTPACA_LOG", "INFO, sled=Warning"),
            ("FASTPACA_LOG_FORMAT", "TEXT"),
            ("FASTPACA_BODY_TIMEOUT_MS", "5s"),
            ("FASTPACA_BODY_MAX_BYTES", "2MB"),
            ("FASTPACA_STREAM_MAX_CONNECTIONS", "5_000"),
        ],
    );
    let settings = settings.expect("loads");
    let config = settings.config();
    assert!(!config.console && config.metrics_public);
    assert_eq!((&*config.log, config.log_format), ("info,sled=warn", LogFormat::Text));
    assert_eq!((config.body_timeout, config.body_max_bytes), (Duration::from_secs(5), 2_000_000));
    assert_eq!(config.stream_max_connections, 5_000);
}

#[test]
fn a_file_from_windows_is_read() {
    let dir = tempfile::tempdir().expect("a temporary directory");
    let path = dir.path().join("fastpaca.toml");
    let text = "\u{feff}node_name = \"a\"\r\nconsole = false\r\n";
    let utf16: Vec<u8> = text.encode_utf16().flat_map(u16::to_le_bytes).collect();
    for bytes in [text.as_bytes(), &utf16] {
        fs::write(&path, bytes).expect("written");
        let settings = LoadedConfig::load(Some(&path), &[]).expect("loads");
        assert_eq!((&*settings.config().node_name, settings.config().console), ("a", false));
    }
    fs::write(&path, b"# Zo\xeb\n").expect("written");
    let text = LoadedConfig::load(Some(&path), &[]).expect_err("no UTF-8").to_string();
    assert!(text.contains("line 1 is not UTF-8"), "{text}");
}

proptest! {
    #[test]
    fn a_size_shown_is_the_size_read(bytes in any::<u64>(), zeros in 0u32..40) {
        let mut written = bytes << zeros;
        let shown = Field::Size(&mut written, 0..=u64::MAX).show();
        let mut read = 0;
        Field::Size(&mut read, 0..=u64::MAX).parse(shown.trim_matches('"')).expect("its own output");
        prop_assert_eq!(read, written);
    }

    #[test]
    fn errors_about_values_are_one_line(name in "[A-Z_]{0,20}", value in any::<String>()) {
        let variable = format!("FASTPACA_{name}");
        if let Err(error) = LoadedConfig::load(None, &[(variable.as_str(), value.as_str())]) {
            prop_assert_eq!(error.to_string().lines().count(), 1);
        }
    }

    #[test]
    fn errors_about_files_are_one_line(text in "(\\PC|[\n\r\t\"'\\[\\]=.#]){0,40}") {
        let dir = tempfile::tempdir().expect("a temporary directory");
        let path = dir.path().join("f.toml");
        fs::write(&path, text).expect("written");
        if let Err(error) = LoadedConfig::load(Some(&path), &[]) {
            prop_assert_eq!(error.to_string().lines().count(), 1, "{}", error);
        }
    }
}

#[test]
fn a_node_listens_on_loopback_unless_something_shows_that_others_connect() {
    let listen = |variable| LoadedConfig::load(None, &[variable]).unwrap().config().listen.to_string();
    assert_eq!(listen(("FASTPACA_NODE_NAME", "laptop")), "127.0.0.1:4000");
    for variable in [
        ("FASTPACA_API_KEY", "sesame"),
        ("FASTPACA_CLUSTER_SECRET", "sesame"),
        ("FASTPACA_CLUSTER_SEED", "node:4000"),
        ("FASTPACA_TRUST_NETWORK", "true"),
        ("FASTPACA_LISTEN", "0.0.0.0:4000"),
        ("KUBERNETES_SERVICE_HOST", "10.96.0.1"),
        ("container", "oci"),
    ] {
        assert_eq!(listen(variable), "0.0.0.0:4000", "{variable:?}");
    }
    let chosen = [("FASTPACA_LISTEN", "127.0.0.1:4000"), ("FASTPACA_API_KEY", "sesame")];
    assert!(LoadedConfig::load(None, &chosen).unwrap().config().listen.ip().is_loopback());
}
