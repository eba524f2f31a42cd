//! The load balancer: a whole nginx configuration.

use super::{PORT, Site, bracketed, made_for};
use crate::advise::Plan;

pub(super) fn nginx(plan: &Plan, site: &Site) -> String {
    let server = |host| format!("        server {}:{PORT} max_fails=2 fail_timeout=5s;\n", bracketed(host));
    format!(
        r#"{made}# Terminate TLS here or in front. Nodes must not have this address among their seeds.
# Open-source nginx does not ask /health/ready: a node is left out while connections to it fail or time out, not
# while it responds without being ready, as when it is cut off from the others. A balancer that asks notices both.
worker_processes auto;
worker_rlimit_nofile {files};

events {{
    worker_connections {connections};
}}

http {{
    # A node's access log has only this balancer's address. Its `request_id` finds the client's here.
    # The path is left out, because it names conversations, and its query may have a token or a search.
    log_format clients '$time_iso8601 $remote_addr $status $upstream_addr $upstream_http_x_request_id';
    access_log /var/log/nginx/access.log clients buffer=64k flush=1s;
    server_tokens off;

    map $http_upgrade $connection_upgrade {{
        default upgrade;
        "" "";
    }}

    upstream fastpaca {{
        least_conn;
{servers}        keepalive 64;
    }}

    server {{
        listen 80 backlog={backlog};
        client_max_body_size {body};

        proxy_http_version 1.1;
        proxy_set_header Host $host;
        proxy_set_header Upgrade $http_upgrade;
        proxy_set_header Connection $connection_upgrade;
        # A write is sent on only if its node was never reached; what may have been applied is the client's to repeat,
        # with its idempotency key. So is a 503, after Retry-After: many are about one conversation, at every node.
        proxy_next_upstream error timeout;
        proxy_next_upstream_tries 2;
        proxy_connect_timeout 2s;
        # Streams: frames are passed on as they come; a node pings every 30 s.
        proxy_buffering off;
        proxy_request_buffering off;
        proxy_read_timeout 100s;
        proxy_send_timeout 100s;

        location / {{
            proxy_pass http://fastpaca;
        }}

        # A piped reply is one request body, which may pause for as long as a reply lasts. It may be larger than
        # a message, and so may a piece of a backup. The nodes limit both.
        location ~ /replies/.+/chunks$|^/internal/restore$ {{
            proxy_pass http://fastpaca;
            client_max_body_size 0;
            client_body_timeout 1h;
        }}
    }}
}}
"#,
        made = made_for(plan),
        files = plan.kernel.open_files,
        connections = plan.kernel.balancer_connections,
        servers = site.hosts.iter().map(String::as_str).map(server).collect::<String>(),
        backlog = plan.kernel.somaxconn,
        body = plan.kernel.body_max_bytes,
    )
}
