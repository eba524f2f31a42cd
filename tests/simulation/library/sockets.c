// Sockets and epoll. The product's TCP sockets become Unix sockets, because the kernel delivers their bytes at
// once and without timers of its own. Only the port of an address counts:
//
//   net/PORT        is where the product listens
//   net/HOST-PORT   is where it connects to. The driver listens there, and relays the bytes (`network.py`).
//
// A thread that waits in epoll is woken whenever one of its descriptors may have become ready.

#include "world.h"

#include <netinet/in.h>
#include <stdio.h>
#include <sys/epoll.h>
#include <sys/socket.h>
#include <sys/un.h>
#include <unistd.h>

struct socket {
    bool is_tcp;
    in_port_t port;
    in_port_t peer_port;
    // The process at the other end, or 0.
    pid_t peer;
};

static struct socket sockets[DESCRIPTORS_MAX];

static struct socket *socket_of(int descriptor) {
    if (descriptor < 0 || descriptor >= DESCRIPTORS_MAX) give_up("a descriptor is out of range");
    return &sockets[descriptor];
}

void wake_pollers(pid_t process) {
    for (int index = 0; index < world->threads_used; index++) {
        struct thread *thread = &world->threads[index];
        if (thread->state == WAITS_FOR_EPOLL && thread->process == process) thread->state = RUNNABLE;
    }
}

EXPORT int epoll_wait(int epoll, struct epoll_event *events, int most, int timeout_ms) {
    int64_t deadline = timeout_ms < 0 ? NEVER : world->now + timeout_ms * MILLISECOND;
    for (;;) {
        int ready = REAL(epoll_wait)(epoll, events, most, 0);
        if (ready != 0 || world->now >= deadline) return ready;
        block(WAITS_FOR_EPOLL, deadline);
    }
}

// A descriptor can be ready when it is added, while another thread already waits.
EXPORT int epoll_ctl(int epoll, int operation, int descriptor, struct epoll_event *event) {
    wake_pollers(self->process);
    return REAL(epoll_ctl)(epoll, operation, descriptor, event);
}

EXPORT int socket(int domain, int type, int protocol) {
    if (domain != AF_INET) return domain == AF_UNIX ? REAL(socket)(domain, type, protocol) : fail_with(EAFNOSUPPORT);
    int descriptor = REAL(socket)(AF_UNIX, type, 0);
    *socket_of(descriptor) = (struct socket){.is_tcp = true};
    return descriptor;
}

EXPORT int setsockopt(int descriptor, int level, int name, const void *value, socklen_t length) {
    return socket_of(descriptor)->is_tcp ? 0 : REAL(setsockopt)(descriptor, level, name, value, length);
}

EXPORT int bind(int descriptor, __CONST_SOCKADDR_ARG address, socklen_t length) {
    struct socket *socket = socket_of(descriptor);
    if (!socket->is_tcp) return REAL(bind)(descriptor, address, length);
    socket->port = ntohs(address.__sockaddr_in__->sin_port);
    struct sockaddr_un path = {.sun_family = AF_UNIX};
    snprintf(path.sun_path, sizeof path.sun_path, "net/%d", socket->port);
    REAL(unlink)(path.sun_path);
    return REAL(bind)(descriptor, (struct sockaddr *)&path, sizeof path);
}

static void note_peer(int descriptor) {
    struct ucred peer;
    socklen_t length = sizeof peer;
    if (getsockopt(descriptor, SOL_SOCKET, SO_PEERCRED, &peer, &length) < 0) give_up("a socket has no peer");
    socket_of(descriptor)->peer = peer.pid;
}

static in_port_t ephemeral_port(int descriptor) { return 32768 + descriptor; }

EXPORT int connect(int descriptor, __CONST_SOCKADDR_ARG address, socklen_t length) {
    struct socket *socket = socket_of(descriptor);
    struct sockaddr_un path = {.sun_family = AF_UNIX};
    if (socket->is_tcp) {
        socket->port = ephemeral_port(descriptor);
        socket->peer_port = ntohs(address.__sockaddr_in__->sin_port);
        snprintf(path.sun_path, sizeof path.sun_path, "net/%d-%d", self->host, socket->peer_port);
        address.__sockaddr_un__ = &path;
        length = sizeof path;
    }
    if (REAL(connect)(descriptor, address, length) < 0) return fail_with(ECONNREFUSED);
    note_peer(descriptor);
    wake_pollers(socket->peer);
    return 0;
}

static int write_address(in_port_t port, __SOCKADDR_ARG address, socklen_t *length) {
    struct sockaddr_in loopback = {.sin_family = AF_INET, .sin_port = htons(port)};
    loopback.sin_addr.s_addr = htonl(INADDR_LOOPBACK);
    *address.__sockaddr_in__ = loopback;
    *length = sizeof loopback;
    return 0;
}

EXPORT int accept4(int listener, __SOCKADDR_ARG address, socklen_t *length, int flags) {
    int descriptor = REAL(accept4)(listener, address, length, flags);
    if (descriptor < 0) return descriptor;
    struct socket *socket = socket_of(descriptor);
    *socket = *socket_of(listener);
    socket->peer_port = ephemeral_port(descriptor);
    note_peer(descriptor);
    if (socket->is_tcp && address.__sockaddr__) write_address(socket->peer_port, address, length);
    return descriptor;
}

EXPORT int getsockname(int descriptor, __SOCKADDR_ARG address, socklen_t *length) {
    struct socket *socket = socket_of(descriptor);
    if (!socket->is_tcp) return REAL(getsockname)(descriptor, address, length);
    return write_address(socket->port, address, length);
}

EXPORT int getpeername(int descriptor, __SOCKADDR_ARG address, socklen_t *length) {
    struct socket *socket = socket_of(descriptor);
    if (!socket->is_tcp) return REAL(getpeername)(descriptor, address, length);
    return write_address(socket->peer_port, address, length);
}

// Follows a write to anything but a file: a socket, the driver's pipe for the log, or an eventfd.
ssize_t after_send(int descriptor, ssize_t sent, size_t wanted) {
    if (!self) return sent;
    if (sent < 0 ? errno == EAGAIN : (size_t)sent < wanted) world->has_full_sockets = true;
    pid_t reader = descriptor == STDERR_FILENO ? driver() : socket_of(descriptor)->peer;
    wake_pollers(reader ? reader : self->process);
    preempt();
    return sent;
}

size_t total_length(const struct iovec *parts, size_t count) {
    size_t length = 0;
    for (size_t index = 0; index < count; index++) length += parts[index].iov_len;
    return length;
}

EXPORT ssize_t send(int descriptor, const void *bytes, size_t length, int flags) {
    return after_send(descriptor, REAL(send)(descriptor, bytes, length, flags), length);
}

EXPORT ssize_t sendmsg(int descriptor, const struct msghdr *message, int flags) {
    size_t length = total_length(message->msg_iov, message->msg_iovlen);
    return after_send(descriptor, REAL(sendmsg)(descriptor, message, flags), length);
}

EXPORT ssize_t recv(int descriptor, void *buffer, size_t length, int flags) {
    if (world->has_full_sockets) wake_pollers(socket_of(descriptor)->peer);
    return REAL(recv)(descriptor, buffer, length, flags);
}

EXPORT int shutdown(int descriptor, int how) { return after_send(descriptor, REAL(shutdown)(descriptor, how), 0); }

void forget_socket(int descriptor) {
    wake_pollers(socket_of(descriptor)->peer);
    *socket_of(descriptor) = (struct socket){0};
}
