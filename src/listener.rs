//! Binds a listening socket. The address `[::]` also works on hosts without IPv6, so that one configuration
//! suits IPv4, IPv6 and dual-stack networks.

use std::io;
use std::net::{IpAddr, Ipv4Addr, Ipv6Addr, SocketAddr, UdpSocket};

use rustix::io::Errno;
use tokio::net::TcpListener;

/// Listens on `address`. If that is `[::]` and the kernel has no IPv6, listens on `0.0.0.0` instead.
pub(crate) async fn bind(address: SocketAddr) -> io::Result<TcpListener> {
    match TcpListener::bind(address).await {
        Err(error) if address.ip() == Ipv6Addr::UNSPECIFIED && means_no_ipv6(&error) => {
            TcpListener::bind((Ipv4Addr::UNSPECIFIED, address.port())).await
        }
        bound => bound,
    }
}

/// Replaces a listener by one on the same port of all IPv4 interfaces.
pub(crate) async fn widened(listener: TcpListener) -> io::Result<TcpListener> {
    let port = listener.local_addr()?.port();
    drop(listener);
    TcpListener::bind((Ipv4Addr::UNSPECIFIED, port)).await
}

/// Returns the address at which a process on the same host reaches a listener on `listen`.
pub(crate) fn local_address(listen: IpAddr) -> IpAddr {
    // Many containers can listen on `[::]`, but have no IPv6 address, not even `::1`.
    let has_ipv6 = || !UdpSocket::bind((Ipv6Addr::LOCALHOST, 0)).is_err_and(|error| means_no_ipv6(&error));
    if !listen.is_unspecified() {
        listen
    } else if listen.is_ipv6() && has_ipv6() {
        Ipv6Addr::LOCALHOST.into()
    } else {
        Ipv4Addr::LOCALHOST.into()
    }
}

fn means_no_ipv6(error: &io::Error) -> bool {
    matches!(Errno::from_io_error(error), Some(Errno::AFNOSUPPORT | Errno::ADDRNOTAVAIL))
}
