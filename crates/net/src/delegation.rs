//! Delegated client certificates. After the router has verified a client's certificate, it presents
//! the database with a certificate for the same name, signed by the cluster's CA.

use crate::{
    authority::{Authority, CertError, der_of_pem},
    tls::provider,
};
use rcgen::{DnType, ExtendedKeyUsagePurpose, KeyPair, KeyUsagePurpose};
use rustls::{
    ClientConfig,
    pki_types::PrivateKeyDer,
    sign::{CertifiedKey, SingleCertAndKey},
};
use std::{sync::Arc, time::Duration};
use x509_parser::parse_x509_certificate;

/// The common name of a certificate (DER), as PostgreSQL reads it: the last one, which must not be
/// empty or contain a zero byte.
pub fn common_name(der: &[u8]) -> Option<String> {
    let (_, certificate) = parse_x509_certificate(der).ok()?;
    let name = certificate.subject().iter_common_name().last()?.as_str().ok()?;
    (!name.is_empty() && !name.contains('\0')).then(|| name.to_owned())
}

impl Authority {
    /// A key and a certificate (PEM) with which the nodes of a database authenticate each other. Such
    /// a node cannot reload its certificate, so it expires with the CA. It identifies no member.
    pub fn node_certificate(&self, name: &str) -> Result<(String, String), CertError> {
        let unmakeable = |error: rcgen::Error| CertError::Unmakeable {
            what: "certificate",
            why: error.to_string(),
        };
        let (key, mut params) =
            (KeyPair::generate().map_err(unmakeable)?, self.params(crate::CA_LIFETIME)?);
        params.distinguished_name.push(DnType::CommonName, name);
        params.key_usages = vec![KeyUsagePurpose::DigitalSignature];
        let certificate = params.signed_by(&key, self.issuer()).map_err(unmakeable)?;
        Ok((key.serialize_pem(), certificate.pem() + self.cert_pem()))
    }

    /// Returns `config` with a client certificate for this common name. The certificate does not
    /// identify a member and is valid only for client authentication.
    pub fn delegate(
        &self,
        config: &ClientConfig,
        name: &str,
        lifetime: Duration,
    ) -> Result<ClientConfig, CertError> {
        let unmakeable = |why: String| CertError::Unmakeable { what: "certificate", why };
        let key = KeyPair::generate().map_err(|e| unmakeable(e.to_string()))?;
        let mut params = self.params(lifetime)?;
        params.distinguished_name.push(DnType::CommonName, name);
        params.key_usages = vec![KeyUsagePurpose::DigitalSignature];
        params.extended_key_usages = vec![ExtendedKeyUsagePurpose::ClientAuth];
        let certificate =
            params.signed_by(&key, self.issuer()).map_err(|e| unmakeable(e.to_string()))?;
        let chain = vec![certificate.der().clone(), der_of_pem(self.cert_pem(), "authority")?];
        let key = PrivateKeyDer::Pkcs8(key.serialize_der().into());
        let certified = CertifiedKey::from_der(chain, key, &provider())
            .map_err(|e| unmakeable(e.to_string()))?;
        let mut config = config.clone();
        config.client_auth_cert_resolver = Arc::new(SingleCertAndKey::from(certified));
        Ok(config)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn common_name_must_be_present_and_valid() {
        let name = |names: &[&str]| {
            let mut params = rcgen::CertificateParams::default();
            params.distinguished_name = rcgen::DistinguishedName::new();
            for name in names {
                params.distinguished_name.push(DnType::CommonName, *name);
            }
            let key = KeyPair::generate().unwrap();
            common_name(params.self_signed(&key).unwrap().der())
        };
        assert_eq!(name(&["app"]).as_deref(), Some("app"));
        assert_eq!(name(&[]), None);
        assert_eq!(name(&[""]), None);
        assert_eq!(name(&["a\0b"]), None);
        assert_eq!(common_name(b"no certificate"), None);
    }
}
