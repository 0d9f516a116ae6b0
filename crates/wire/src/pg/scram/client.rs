//! The client side of a SCRAM exchange.

use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;

use super::keys::{ClientKey, ServerKey, derive, same};
use super::message::{Attributes, BOUND_HEADER, nonce, text};
use super::{ITERATIONS_MAX, MECHANISM, MECHANISM_PLUS, NONCE_BYTES, ScramError};

/// The client's credentials.
#[derive(Clone, Copy)]
pub enum Secret<'a> {
    /// The password.
    Password(&'a [u8]),
    /// The keys from [`super::Accepted`] and from the verifier that checked it.
    Keys {
        /// Authenticates the client.
        client: &'a ClientKey,
        /// Authenticates the server. With `None`, the server is not checked.
        server: Option<&'a ServerKey>,
    },
}

/// The client's channel binding mode.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum ClientBinding<'a> {
    /// Not supported, because there is no TLS.
    None,
    /// Supported by the client, but not offered by the server.
    NotOffered,
    /// Bound to this certificate hash; see [`super::end_point`].
    EndPoint(&'a [u8]),
}

/// The client state of an exchange.
#[derive(Clone, Debug)]
pub struct Client {
    mechanism: &'static str,
    /// The value of `c=`, before base64 encoding.
    binding: Vec<u8>,
    nonce: String,
    first: String,
    bare_at: usize,
    /// The expected server signature, known after the client's response.
    expected: Option<[u8; 32]>,
    /// The keys derived from the password, for another exchange with the same verifier.
    keys: Option<(ClientKey, ServerKey)>,
}

impl Client {
    /// Begins an exchange without a user name. PostgreSQL uses the one in the start-up message.
    pub fn new(random: [u8; NONCE_BYTES], binding: ClientBinding) -> Self {
        Self::for_user("", random, binding)
    }

    /// Begins an exchange that names the user.
    pub fn for_user(user: &str, random: [u8; NONCE_BYTES], binding: ClientBinding) -> Self {
        let (mechanism, header, hash) = match binding {
            ClientBinding::None => (MECHANISM, "n,,", &[][..]),
            ClientBinding::NotOffered => (MECHANISM, "y,,", &[][..]),
            ClientBinding::EndPoint(hash) => (MECHANISM_PLUS, BOUND_HEADER, hash),
        };
        let nonce = STANDARD.encode(random);
        let user = user.replace('=', "=3D").replace(',', "=2C");
        let first = format!("{header}n={user},r={nonce}");
        Self {
            mechanism,
            binding: [header.as_bytes(), hash].concat(),
            nonce,
            first,
            bare_at: header.len(),
            expected: None,
            keys: None,
        }
    }

    /// The mechanism for SASLInitialResponse.
    pub fn mechanism(&self) -> &'static str {
        self.mechanism
    }

    /// The message for SASLInitialResponse.
    pub fn first(&self) -> &[u8] {
        self.first.as_bytes()
    }

    /// Processes AuthenticationSASLContinue and returns the SASLResponse.
    ///
    /// With a password, this computes as many iterations as the server requests.
    pub fn answer(&mut self, server_first: &[u8], secret: Secret) -> Result<Vec<u8>, ScramError> {
        let server_first = text(server_first)?;
        let mut attributes = Attributes::new(server_first);
        let nonce = nonce(attributes.expect('r', "a nonce is expected first")?)?;
        if !nonce.starts_with(&self.nonce) || nonce.len() == self.nonce.len() {
            return Err(ScramError::Malformed("nonce does not match"));
        }
        let salt = attributes.expect('s', "a salt is expected second")?;
        let salt = STANDARD.decode(salt).map_err(|_| ScramError::Malformed("malformed salt"))?;
        let iterations: u32 = attributes
            .expect('i', "a number of iterations is expected third")?
            .parse()
            .ok()
            .filter(|number| *number > 0)
            .ok_or(ScramError::Malformed("malformed number of iterations"))?;
        let derived;
        let (client, server) = match secret {
            Secret::Password(_) if iterations > ITERATIONS_MAX => {
                return Err(ScramError::Iterations(iterations));
            }
            Secret::Password(password) => {
                derived = derive(password, &salt, iterations);
                self.keys = Some(derived.clone());
                (&derived.0, Some(&derived.1))
            }
            Secret::Keys { client, server } => (client, server),
        };
        let without_proof = format!("c={},r={nonce}", STANDARD.encode(&self.binding));
        let auth_message = [
            &self.first.as_bytes()[self.bare_at..],
            b",",
            server_first.as_bytes(),
            b",",
            without_proof.as_bytes(),
        ];
        self.expected = server.map(|key| key.sign(&auth_message));
        let proof = client.masked(&client.stored(), &auth_message);
        Ok(format!("{without_proof},p={}", STANDARD.encode(proof.0)).into_bytes())
    }

    /// Verifies AuthenticationSASLFinal.
    pub fn finish(&self, server_final: &[u8]) -> Result<(), ScramError> {
        match Attributes::new(text(server_final)?).next() {
            Some(('v', signature)) => {
                let Some(expected) = &self.expected else { return Ok(()) };
                let signature = STANDARD
                    .decode(signature)
                    .map_err(|_| ScramError::Malformed("malformed server signature"))?;
                if same(&signature, expected) { Ok(()) } else { Err(ScramError::Impostor) }
            }
            Some(('e', _)) => Err(ScramError::Refused),
            _ => Err(ScramError::Malformed("a signature or an error is expected")),
        }
    }

    /// The keys derived from the password, valid for any server with the same verifier. `None`
    /// before [`Client::answer`], or without a password.
    pub fn keys(&self) -> Option<&(ClientKey, ServerKey)> {
        self.keys.as_ref()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// The exchange of RFC 7677.
    fn exchange() -> Client {
        Client {
            mechanism: MECHANISM,
            binding: b"n,,".to_vec(),
            nonce: "rOprNGfwEbeRWgbNEkqO".into(),
            first: "n,,n=user,r=rOprNGfwEbeRWgbNEkqO".into(),
            bare_at: 3,
            expected: None,
            keys: None,
        }
    }

    const SERVER_FIRST: &[u8] =
        b"r=rOprNGfwEbeRWgbNEkqO%hvYDpWUa2RaTCAfuxFIlj)hNlF$k0,s=W22ZaJ0SNY7soEsUEjb6gQ==,i=4096";
    const SERVER_FINAL: &[u8] = b"v=6rriTRBi23WpRR/wtup+mMhUZUn/dB5nLTJRsjl95G4=";

    #[test]
    fn client_matches_rfc_test_vector() {
        let mut client = exchange();
        let answer = client.answer(SERVER_FIRST, Secret::Password(b"pencil")).unwrap();
        assert_eq!(
            answer,
            b"c=biws,r=rOprNGfwEbeRWgbNEkqO%hvYDpWUa2RaTCAfuxFIlj)hNlF$k0,\
              p=dHzbZapWIk4jUhN+Ute9ytag9zjfMHgsqmmiz7AndVQ="
        );
        assert_eq!(client.finish(SERVER_FINAL), Ok(()));
        assert_eq!(
            client.finish(b"v=7rriTRBi23WpRR/wtup+mMhUZUn/dB5nLTJRsjl95G4="),
            Err(ScramError::Impostor)
        );
        assert_eq!(client.finish(b"e=other-error"), Err(ScramError::Refused));
        // The keys work in place of the password.
        let (key, server) = client.keys().cloned().unwrap();
        let mut again = exchange();
        let secret = Secret::Keys { client: &key, server: Some(&server) };
        assert_eq!(again.answer(SERVER_FIRST, secret), Ok(answer));
        assert_eq!(again.finish(SERVER_FINAL), Ok(()));
    }

    #[test]
    fn client_rejects_malformed_server_messages() {
        for (message, error) in [
            (&b"r=other,s=AA==,i=1"[..], ScramError::Malformed("nonce does not match")),
            (b"r=rOprNGfwEbeRWgbNEkqO,s=AA==,i=1", ScramError::Malformed("nonce does not match")),
            (b"r=rOprNGfwEbeRWgbNEkqOx,s=!,i=1", ScramError::Malformed("malformed salt")),
            (b"r=rOprNGfwEbeRWgbNEkqOx,s=AA==,i=2000000000", ScramError::Iterations(2_000_000_000)),
            (
                b"r=rOprNGfwEbeRWgbNEkqOx,s=AA==,i=0",
                ScramError::Malformed("malformed number of iterations"),
            ),
            (b"", ScramError::Malformed("a nonce is expected first")),
            (b"\xff", ScramError::Malformed("the message is not valid text")),
        ] {
            assert_eq!(exchange().answer(message, Secret::Password(b"x")), Err(error));
        }
    }
}
