//! The sockets, addresses and certificates that an adopted server keeps.

use anyhow::{Context, Result};
use sempre_member::Inherited;
use sempre_mysql::{Flavour, Instance, Options};
use std::path::Path;

/// Reads a CA file. An invalid one would turn off the server's TLS, and with it replication.
pub fn read_ca(file: &Path) -> Result<String> {
    let read = || {
        let pem = sempre_fs_util::read_input(file)?.replace("\r\n", "\n").replace('\r', "\n");
        sempre_net::https_client(None, Some(&pem))?;
        anyhow::Ok(pem)
    };
    read().with_context(|| format!("the client CA {} cannot be used", file.display()))
}

pub fn of_server(flavour: Flavour, options: &Options, data_dir: &Path) -> Inherited {
    let path = |name: &str| Some(data_dir.join(options.get(name).filter(|it| !it.is_empty())?));
    // Without any known option, the defaults may not have applied either.
    let default = if options.is_empty() { "" } else { "*" };
    let is_offline = options.get("networking").is_some_and(|it| it == "0")
        || options.get("skip_networking").is_some_and(|it| it != "0" && it != "OFF");
    let addresses = options.get("bind_address").map_or(default, String::as_str).split(',');
    let mut inherited = Inherited {
        sockets: path("socket")
            .or((!options.is_empty()).then(Instance::default_socket))
            .into_iter()
            .collect(),
        addresses: addresses.filter(|it| !it.is_empty() && !is_offline).map(Into::into).collect(),
        certificate: path("ssl_cert").zip(path("ssl_key").or(path("ssl_cert"))),
        ..Inherited::default()
    };

    let is_mysql = flavour == Flavour::Mysql && !options.is_empty();
    let is_generated =
        is_mysql && inherited.certificate.is_none() && data_dir.join("server-cert.pem").exists();
    let mut warn = |text: &str| inherited.warnings.push(text.into());
    if is_generated {
        warn(
            "the cluster's certificate replaces the generated one; clients that verify it must trust tls/ca.pem of the member directory",
        );
    }
    let is_off = |it: &String| it == "0" || it.eq_ignore_ascii_case("off");
    if is_mysql
        && !options.get("mysqlx").is_some_and(is_off)
        && !options.contains_key("skip_mysqlx")
    {
        warn("the X Protocol (port 33060) is turned off");
    }
    // The server would demand a revocation list of the cluster's CA too. Without the list, the old
    // CA would admit revoked certificates.
    let unsupported =
        ["ssl_crl", "ssl_crlpath", "ssl_capath"].into_iter().find(|it| path(it).is_some());
    let ca = path("ssl_ca").or(is_generated.then(|| data_dir.join("ca.pem")));
    match (unsupported, ca.as_deref().map(read_ca)) {
        (Some(name), _) => warn(&format!(
            "clients with a certificate can no longer log in, because `{name}` is not kept; \
             `client_ca_file` in the config file admits all certificates of a CA"
        )),
        (None, Some(Err(why))) => {
            warn(&format!("clients with a certificate can no longer log in: {why:#}"))
        }
        (None, Some(Ok(pem))) => {
            warn(
                "client certificates stay valid on this member's database port; other members need \
                 `client_ca_file`, and routed ports do not accept them",
            );
            inherited.client_ca = Some(pem);
        }
        (None, None) => {}
    }
    inherited
}
