//! Generates a private CA and a server certificate.

use std::process::Command;

/// Makes an authority, and a certificate of it for `localhost`; both hold for a day.
const MAKE: &str = "
key='-newkey ec -pkeyopt ec_paramgen_curve:prime256v1 -nodes'
openssl req -x509 $key -days 1 -subj /CN=authority-$$ -keyout authority.key -out authority.pem
openssl req $key -subj /CN=localhost -keyout server.key -out server.csr
echo subjectAltName=DNS:localhost > names
openssl x509 -req -in server.csr -days 1 -CA authority.pem -CAkey authority.key -CAcreateserial \\
    -extfile names -out server.pem
";

/// An authority that no machine trusts, and the certificate of a server.
pub struct Certificates(tempfile::TempDir);

impl Certificates {
    /// Makes them.
    pub fn make() -> Self {
        let directory = tempfile::tempdir().unwrap();
        let made = Command::new("sh").args(["-euc", MAKE]).current_dir(&directory).output();
        let made = made.unwrap();
        let said = String::from_utf8_lossy(&made.stderr);
        assert!(made.status.success(), "these tests make certificates with openssl: {said}");
        Self(directory)
    }

    /// Gives the path of the authority's own certificate: for `SSL_CERT_FILE`.
    pub fn authority(&self) -> String {
        self.path("authority.pem")
    }

    /// Gives the arguments with which a redis-server also speaks TLS, on a port of its own.
    pub fn redis_arguments(&self, port: u16) -> [String; 8] {
        [
            "--tls-port".to_owned(),
            port.to_string(),
            "--tls-cert-file".to_owned(),
            self.path("server.pem"),
            "--tls-key-file".to_owned(),
            self.path("server.key"),
            "--tls-auth-clients".to_owned(),
            "no".to_owned(),
        ]
    }

    /// Gives the lines of `rabbitmq.conf` by which a node also speaks TLS, on a port of its own.
    pub fn rabbitmq_settings(&self, port: u16) -> [String; 4] {
        [
            format!("listeners.ssl.local = 127.0.0.1:{port}"),
            format!("ssl_options.cacertfile = {}", self.authority()),
            format!("ssl_options.certfile = {}", self.path("server.pem")),
            format!("ssl_options.keyfile = {}", self.path("server.key")),
        ]
    }

    fn path(&self, name: &str) -> String {
        self.0.path().join(name).display().to_string()
    }
}
