#!/usr/bin/env bash
# Adds users and grants, and sets passwords. It removes nothing, and is safe to run again.
# The RAFTKV_* variables name the cluster and its administrator.
#
# usage: users.sh [user NAME PASSWORD_FILE | grant RIGHT DATABASE PREFIX]...
#
# A grant belongs to the user before it. An empty PASSWORD_FILE means login by certificate, and an
# empty DATABASE means all databases.
set -euo pipefail

# Prints the users once the cluster answers. Exit code 1 is a refusal, which waiting does not cure.
await_users() {
    local attempt code
    for ((attempt = 0; attempt < 60; attempt++)); do
        kvcli --output json user list && return
        code=$?
        ((code != 1)) || break
        sleep 2
    done
    return "$code"
}

# A name has no control characters, so JSON escapes only its backslashes and quotes. kvcli
# sorts the keys, so the login precedes the name.
is_listed() { # NAME [LOGIN]
    local name=${1//"\\"/"\\\\"}
    name=${name//'"'/'\"'}
    [[ $USERS == *"${2:+\"$2}\",\"name\":\"$name\""* ]]
}

# Setting a password ends the user's etcd tokens, so one that works is left alone.
ensure_user() { # NAME PASSWORD_FILE
    local login=--certificate
    [[ -z $2 ]] || login=--new-password-file=$2
    if ! is_listed "$1"; then
        echo "adding $1"
        kvcli user add "$login" -- "$1"
    elif ! has_login "$1" "$2"; then
        echo "changing the login of $1"
        kvcli user passwd "$login" -- "$1"
    fi
}

has_login() { # NAME PASSWORD_FILE
    if [[ -z $2 ]]; then
        is_listed "$1" certificate
    else
        kvcli --user="$1" --password-file="$2" user list >/dev/null 2>&1
    fi
}

grant() { # NAME RIGHT DATABASE PREFIX
    case $2 in
    read | write) kvcli user grant ${3:+"--db=$3"} -- "$1" "$2" "$4" ;;
    *) kvcli user grant -- "$1" "$2" ;;
    esac
}

USERS=$(await_users)
while (($#)); do
    if [[ $1 == user ]]; then
        name=$2
        ensure_user "$name" "$3"
        shift 3
    else
        grant "$name" "$2" "$3" "$4" >/dev/null
        shift 4
    fi
done
echo "the users are up to date"
