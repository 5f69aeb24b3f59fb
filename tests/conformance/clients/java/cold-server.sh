#!/bin/bash
# Stands in for the server of the Spring shop's tests, and makes it spill every value after every command.
#
# COLD_SERVER is the real program, and COLD_DIR the directory for its file. Each server that has
# accepted the mode adds its port to COLD_DIR/ports. The arguments begin with a configuration file.

if [[ $2 == --sentinel ]]; then
    exec "$COLD_SERVER" "$@"
fi
port=$(sed -n 's/^port //p' "$1")

set_mode() {
    printf 'DEBUG COLD ALWAYS\r\n' >&3 && read -r reply <&3 && [[ $reply == +OK* ]]
} 3<>"/dev/tcp/127.0.0.1/$port"

# The server takes over this process, so the tests' signals reach it, and this loop ends with it.
while kill -0 $$; do
    if set_mode; then
        echo "$port" >>"$COLD_DIR/ports"
        break
    fi
    sleep 0.02
done 2>/dev/null &

exec "$COLD_SERVER" "$@" --maxmemory 1024gb --maxdisk 16mb --cold-dir "$COLD_DIR" --enable-debug-command yes
