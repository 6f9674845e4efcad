#!/usr/bin/env bash
# Adds users and grants, and sets passwords. It is safe to run again. It fails if one of these users
# has more access than its grants give, or if a user that was deleted from the values still exists.
# It revokes nothing: that access may have been given by hand.
# The RAFTKV_* variables name the cluster and its administrator.
#
# usage: users.sh [user NAME PASSWORD_FILE | grant RIGHT DATABASE PREFIX | deleted NAME]...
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

# A name has no control characters, so JSON escapes only its backslashes and quotes.
name_field() { # NAME
    local name=${1//"\\"/"\\\\"}
    printf '"name":"%s"' "${name//'"'/'\"'}"
}

# kvcli sorts the keys, so the login precedes the name, and the rights follow it.
is_listed() { # NAME [LOGIN]
    [[ $USERS == *"${2:+\"$2}\",$(name_field "$1")"* ]]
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

# Whether one of GRANTS gives all that this grant gives.
is_covered() { # RIGHT DATABASE PREFIX
    local i
    for ((i = 0; i < ${#GRANTS[@]}; i += 3)); do
        case ${GRANTS[i]}:$1 in
        admin:* | backup:backup) return 0 ;;
        write:write | write:read | read:read)
            [[ ${GRANTS[i + 1]:-$2} == "$2" && $3 == "${GRANTS[i + 2]}"* ]] && return 0
            ;;
        esac
    done
    return 1
}

# Adds to SURPLUS the command that revokes each grant of this user that GRANTS does not cover.
find_surplus() { # NAME
    local string='"(([^"\]|\\.)*)"' rest database prefix right words
    local object='^[[,]\{("db":([0-9]+),)?("prefix":('$string'|\{[^}]*\}),)?"right":"([a-z]+)"\}'
    is_listed "$1" || return 0
    rest=${USERS#*"$(name_field "$1"),\"rights\":"}
    while [[ $rest =~ $object ]]; do
        rest=${rest:${#BASH_REMATCH[0]}}
        database=${BASH_REMATCH[2]} right=${BASH_REMATCH[7]}
        printf -v prefix %b "${BASH_REMATCH[5]//'\"'/'"'}"
        # A prefix that is not UTF-8 comes in base64, which is named as it is.
        if [[ ${BASH_REMATCH[4]} == '{'* ]]; then prefix=${BASH_REMATCH[4]}; fi
        if is_covered "$right" "$database" "$prefix"; then continue; fi

        words=(${database:+"--db=$database"} -- "$1" "$right")
        if [[ $right == read || $right == write ]]; then words+=("$prefix"); fi
        SURPLUS+=("kvcli user revoke$(printf ' %q' "${words[@]}")")
    done
    [[ $rest == ']'* || $rest == '[]'* ]] || { echo "cannot read the grants of $1" >&2 && exit 1; }
}

USERS=$(await_users)
SURPLUS=()
REMAINING=()
while (($#)); do
    name=$2
    if [[ $1 == deleted ]]; then
        if is_listed "$name"; then REMAINING+=("kvcli user remove -- $(printf %q "$name")"); fi
        shift 2
        continue
    fi
    ensure_user "$name" "$3"
    shift 3
    GRANTS=()
    while [[ ${1:-} == grant ]]; do
        grant "$name" "$2" "$3" "$4" >/dev/null
        GRANTS+=("$2" "$3" "$4")
        shift 4
    done
    find_surplus "$name"
done

if ((${#REMAINING[@]})); then
    echo "users that were deleted from the chart's values still have access. To keep one outside" \
        "the chart, take its name out of the ConfigMap raftkv-users. Otherwise remove them:" >&2
    printf '    %s\n' "${REMAINING[@]}" >&2
fi
if ((${#SURPLUS[@]})); then
    echo "users have grants that the chart's values lack. Add them there, or revoke them:" >&2
    printf '    %s\n' "${SURPLUS[@]}" >&2
fi
((${#REMAINING[@]} + ${#SURPLUS[@]} == 0)) || exit 1
echo "the users are up to date"
