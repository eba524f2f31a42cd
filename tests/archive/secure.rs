//! TLS to Postgres, as required by the URL.

use support::create_conversations;
use support::postgres::Postgres;
use support::process::program;
use support::{small_node, test_dir};

use crate::world::{World, fastpaca, text};

#[tokio::test(flavor = "multi_thread")]
async fn only_a_database_with_the_right_certificate_is_written_to() {
    let certificate = || rcgen::generate_simple_self_signed(vec!["127.0.0.1".to_owned()]).unwrap();
    let made = certificate();
    let other = certificate();
    let key = made.signing_key.serialize_pem();
    let Some(postgres) = Postgres::start_secured(&made.cert.pem(), &key) else { return };
    let dir = tempfile::tempdir().unwrap();
    let asking = |mode: &str, certificate: &rcgen::Certificate| {
        let path = dir.path().join(format!("{mode}.pem"));
        std::fs::write(&path, certificate.pem()).unwrap();
        format!("{}?sslmode={mode}&sslrootcert={}&connect_timeout=10", postgres.url(), path.display())
    };
    for mode in ["require", "verify-ca", "verify-full"] {
        let rejected = fastpaca(&["migrate"], &asking(mode, &other.cert));
        assert_eq!(rejected.status.code(), Some(1), "{mode}: {rejected:?}");
        assert!(text(&rejected.stderr).contains("certificate"), "{mode}: {rejected:?}");
    }
    // The same as `psql`: the certificate may be named by a variable.
    let mut migrate = program(env!("CARGO_BIN_EXE_fastpaca"));
    migrate.arg("migrate").env("FASTPACA_POSTGRES_URL", format!("{}?sslmode=require", postgres.url()));
    let rejected = migrate.env("PGSSLROOTCERT", dir.path().join("require.pem")).output().unwrap();
    assert!(text(&rejected.stderr).contains("certificate"), "{rejected:?}");
    let url = asking("verify-full", &made.cert);

    let world = World::over(postgres, url, |node| node);
    let ids = create_conversations(&world.client, "secure", 2).await;
    world.append(&ids, "not for everybody").await;
    world.archive_is_the_log().await;
    let secured = "SELECT count(*) > 0 AND bool_and(ssl) FROM pg_stat_ssl JOIN pg_stat_activity USING (pid)
                   WHERE usename = 'fastpaca'";
    assert_eq!(world.postgres.sql(secured), "t");
}

/// The same as `psql`: `verify-ca` accepts a server whose certificate has another name.
#[test]
fn only_verify_full_asks_for_the_name() {
    let made = rcgen::generate_simple_self_signed(vec!["db.example.org".to_owned()]).unwrap();
    let Some(postgres) = Postgres::start_secured(&made.cert.pem(), &made.signing_key.serialize_pem()) else {
        return;
    };
    let dir = tempfile::tempdir().unwrap();
    let authority = dir.path().join("authority.pem");
    std::fs::write(&authority, made.cert.pem()).unwrap();
    for (mode, code) in [("verify-full", 1), ("verify-ca", 0), ("require", 0)] {
        let url = format!("{}?sslmode={mode}&sslrootcert={}", postgres.url(), authority.display());
        let migrated = fastpaca(&["migrate"], &url);
        assert_eq!(migrated.status.code(), Some(code), "{mode}: {migrated:?}");
    }
}

/// No test can have a certificate from a public authority. But for one that merely names such an authority as
/// its issuer, the error tells whether that authority is trusted: only then is the signature checked.
#[test]
fn public_authorities_are_trusted_only_if_none_is_named() {
    use rcgen::{CertificateParams, DistinguishedName, DnType, DnValue, Issuer, KeyPair};
    let mut public = CertificateParams::default();
    public.distinguished_name = DistinguishedName::new();
    for (part, name) in [
        (DnType::CountryName, "US"),
        (DnType::OrganizationName, "Amazon"),
        (DnType::CommonName, "Amazon Root CA 3"),
    ] {
        public.distinguished_name.push(part, DnValue::PrintableString(name.try_into().unwrap()));
    }
    let issuer = Issuer::new(public, KeyPair::generate().unwrap());
    let key = KeyPair::generate().unwrap();
    let claimed = CertificateParams::new(["127.0.0.1".to_owned()]).unwrap().signed_by(&key, &issuer).unwrap();
    let Some(postgres) = Postgres::start_secured(&claimed.pem(), &key.serialize_pem()) else { return };
    let dir = tempfile::tempdir().unwrap();
    let own = dir.path().join("own.pem");
    std::fs::write(&own, rcgen::generate_simple_self_signed([]).unwrap().cert.pem()).unwrap();
    let named = format!("&sslrootcert={}", own.display());
    for mode in ["verify-ca", "verify-full"] {
        for (authority, error) in [("", "BadSignature"), (&named, "UnknownIssuer")] {
            let rejected = fastpaca(&["migrate"], &format!("{}?sslmode={mode}{authority}", postgres.url()));
            assert!(text(&rejected.stderr).contains(error), "{mode}{authority}: {rejected:?}");
        }
    }
}

/// Without encoding, what follows the `?` looks like a parameter that the server does not know.
#[test]
fn a_password_with_a_question_mark_stays_out_of_the_log() {
    let dir = test_dir();
    let url = "postgres://fastpaca:top?secret-tail@127.0.0.1/chats";
    let said = small_node(&dir).with_env("FASTPACA_POSTGRES_URL", url).start().unwrap_err().to_string();
    assert!(said.contains("postgres_parameter_ignored") && !said.contains("secret-tail"), "{said}");
}
