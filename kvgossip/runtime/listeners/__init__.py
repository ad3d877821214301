"""Code shared by the HTTP and Redis ports: accepting connections and closing them gracefully."""
