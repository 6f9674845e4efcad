#!/usr/bin/env bash
# Adds users and grants, and sets passwords and limits. It is safe to run again. It fails if one of
# these users has more access than its grants give, or if a user that was deleted from the values
# still exists. It revokes nothing: that access may have been given by hand.
# It records the users that it is given, because helm template cannot look up earlier values.
# The RAFTKV_* variables name the cluster and its administrator.
#
# usage: users.sh [USER [grant RIGHT DATABASE PREFIX]... | deleted NAME]...
# USER:  user NAME PASSWORD_FILE SHARE CONNECTIONS
#
# An empty PASSWORD_FILE means login by certificate, and an empty DATABASE means all databases.
# SHARE and CONNECTIONS are as for kvcli user limit.
set -euo pipefail

# The record consists of the users helm:record-1, -2 and so on, with one grant for each name. Unlike
# a key, a grant is never evicted, flushed or exported. Nobody logs in as such a user: it has no
# password, and its name is no DNS name.
RECORD=helm:record
MAX_GRANTS=64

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

# kvcli sorts the keys, so the limits and the login precede the name, and the rights follow it.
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

# A node names a user's limits only after it has verified the password.
has_login() { # NAME PASSWORD_FILE
    local said
    if [[ -z $2 ]]; then
        is_listed "$1" certificate
    else
        said=$(kvcli --user="$1" --password-file="$2" user list 2>&1) ||
            [[ $said == *'" is suspended'* || $said == *'" is at its limit of connections'* ]]
    fi
}

# Limits need cluster version 11, so unchanged ones are left alone.
ensure_limits() { # NAME SHARE CONNECTIONS
    local held='none none' limits='"connections":(\w+),"share_percent":(\w+)\},"login":"[^"]*",$'
    if is_listed "$1" && [[ ${USERS%%"$(name_field "$1")"*} =~ $limits ]]; then
        held="${BASH_REMATCH[2]} ${BASH_REMATCH[1]}"
    fi
    [[ ${held//null/none} != "${2%\%} $3" ]] || return 0
    echo "changing the limits of $1"
    kvcli user limit --share="$2" --connections="$3" -- "$1"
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

# Sets HELD to the right, the database and the prefix of each grant of this user.
read_grants() { # NAME
    local string='"(([^"\]|\\.)*)"' rest prefix
    local object='^[[,]\{("db":([0-9]+),)?("prefix":('$string'|\{[^}]*\}),)?"right":"([a-z]+)"\}'
    HELD=()
    is_listed "$1" || return 0
    rest=${USERS#*"$(name_field "$1"),\"rights\":"}
    while [[ $rest =~ $object ]]; do
        rest=${rest:${#BASH_REMATCH[0]}}
        printf -v prefix %b "${BASH_REMATCH[5]//'\"'/'"'}"
        # A prefix that is not UTF-8 comes in base64, which is named as it is.
        if [[ ${BASH_REMATCH[4]} == '{'* ]]; then prefix=${BASH_REMATCH[4]}; fi
        HELD+=("${BASH_REMATCH[7]}" "${BASH_REMATCH[2]}" "$prefix")
    done
    [[ $rest == ']'* || $rest == '[]'* ]] || { echo "cannot read the grants of $1" >&2 && exit 1; }
}

# Adds to SURPLUS the command that revokes each grant of this user that GRANTS does not cover.
find_surplus() { # NAME
    local i database prefix right words
    read_grants "$1"
    for ((i = 0; i < ${#HELD[@]}; i += 3)); do
        right=${HELD[i]} database=${HELD[i + 1]} prefix=${HELD[i + 2]}
        if is_covered "$right" "$database" "$prefix"; then continue; fi

        words=(${database:+"--db=$database"} -- "$1" "$right")
        if [[ $right == read || $right == write ]]; then words+=("$prefix"); fi
        SURPLUS+=("kvcli user revoke$(printf ' %q' "${words[@]}")")
    done
}

# The length in front keeps one name's grant from covering another's.
entry() { # NAME
    local LC_ALL=C
    printf '%s/%s/%s' "$RECORD" "${#1}" "$1"
}

# Fills RECORDED with the number of the record that has each name, and SIZES with their sizes. It
# drops the users that no longer exist.
read_records() {
    local n i name
    for ((n = 1; ; n++)); do
        is_listed "$RECORD-$n" || return 0
        read_grants "$RECORD-$n"
        SIZES[n]=0
        for ((i = 2; i < ${#HELD[@]}; i += 3)); do
            name=${HELD[i]#"$RECORD"/*/}
            if is_listed "$name"; then
                RECORDED[$name]=$n
                SIZES[n]=$((SIZES[n] + 1))
            else
                kvcli user revoke -- "$RECORD-$n" read "${HELD[i]}" >/dev/null
            fi
        done
    done
}

record() { # NAME
    local n=1
    [[ -z ${RECORDED[$1]:-} ]] || return 0
    while ((${SIZES[n]:-0} >= MAX_GRANTS)); do n=$((n + 1)); done
    [[ -n ${SIZES[n]:-} ]] || kvcli user add --certificate -- "$RECORD-$n" >/dev/null
    kvcli user grant -- "$RECORD-$n" read "$(entry "$1")" >/dev/null
    SIZES[n]=$((${SIZES[n]:-0} + 1))
}

USERS=$(await_users)
declare -A RECORDED=() GIVEN=() DELETED=()
SIZES=()
SURPLUS=()
read_records
while (($#)); do
    name=$2
    if [[ $1 == deleted ]]; then
        if is_listed "$name"; then DELETED[$name]=1; fi
        shift 2
        continue
    fi
    GIVEN[$name]=1
    record "$name"
    ensure_user "$name" "$3"
    ensure_limits "$name" "$4" "$5"
    shift 5
    GRANTS=()
    while [[ ${1:-} == grant ]]; do
        grant "$name" "$2" "$3" "$4" >/dev/null
        GRANTS+=("$2" "$3" "$4")
        shift 4
    done
    find_surplus "$name"
done

KEEPING=()
for name in "${!RECORDED[@]}"; do
    [[ -z ${GIVEN[$name]:-} ]] || continue
    DELETED[$name]=1
    KEEPING+=("$RECORD-${RECORDED[$name]}" "$(entry "$name")")
done
if ((${#DELETED[@]})); then
    echo "users that were deleted from the chart's values still have access. To keep one outside" \
        "the chart, take its name out of the ConfigMap raftkv-users and out of the record:"
    ((${#KEEPING[@]} == 0)) || printf '    kvcli user revoke -- %q read %q\n' "${KEEPING[@]}"
    echo "Otherwise remove them:"
    printf '    kvcli user remove -- %q\n' "${!DELETED[@]}"
fi >&2
if ((${#SURPLUS[@]})); then
    echo "users have grants that the chart's values lack. Add them there, or revoke them:" >&2
    printf '    %s\n' "${SURPLUS[@]}" >&2
fi
((${#DELETED[@]} + ${#SURPLUS[@]} == 0)) || exit 1
echo "the users are up to date"
