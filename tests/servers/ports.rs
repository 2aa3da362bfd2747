//! Ports on loopback for tests of failed connections.

use tokio::net::TcpSocket;

/// Returns a socket, and a URL that refuses connections while it is kept. The socket is bound, so that no
/// other test takes the port, but does not listen.
pub fn closed_port_url() -> (TcpSocket, String) {
    let socket = TcpSocket::new_v4().unwrap();
    socket.bind(([127, 0, 0, 1], 0).into()).unwrap();
    let url = format!("http://{}", socket.local_addr().unwrap());
    (socket, url)
}
