#!/usr/bin/env bash
# The machines of docs/operate/day-one.md as directories. The tests of that page source this file.
folder() { echo "$PWD/machines/${1#root@}"; }
scp() { # FILE... root@HOST:PATH
    local to=${!#}
    local folder; folder=$(folder "${to%%:*}")
    mkdir -p "$folder/etc/raftkv" "$folder/root"
    case ${to#*:} in
        /*) cp "${@:1:$#-1}" "$folder${to#*:}" ;;
        *) ;; # The package: the programs are here.
    esac
}
ssh() { # root@HOST COMMAND...
    local folder; folder=$(folder "$1")
    shift
    local command=$*
    command=${command//\/var\/lib/$folder\/var\/lib}
    eval "${command//\/etc\/raftkv/$folder\/etc\/raftkv}"
}
apt-get() { :; }
chown() { :; }
systemctl() { # ... uses the folder of the machine on which ssh runs it.
    case " $* " in
        *" stop "*)
            kill "$(cat "$folder/pid")"
            while kill -0 "$(cat "$folder/pid")" 2>/dev/null; do sleep 0.05; done ;;
        *)
            sed -e "s#/etc/raftkv#$folder/etc/raftkv#; s#\"/var/#\"$folder/var/#" \
                "$folder/etc/raftkv/kvnode.toml" >"$folder/kvnode.toml"
            mkdir -p "$folder/var/lib/raftkv" "$folder/var/backups"
            # The operator's variables do not reach another machine.
            env -i PATH="$PATH" RAFTKV_MEMORY_LIMIT=33% \
                kvnode --config "$folder/kvnode.toml" >>"$folder/log" 2>&1 &
            echo $! >"$folder/pid" ;;
    esac
}
trap 'kill $(cat machines/*/pid) 2>/dev/null' EXIT
