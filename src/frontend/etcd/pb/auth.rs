//! The users and roles of the Auth service. The responses that hold only a header share a type.

use super::ResponseHeader;
use super::define::{enumerations, message, messages};

enumerations! {
    PermissionType { Read = 0 as "READ", Write = 1 as "WRITE", ReadWrite = 2 as "READWRITE" }
}

messages! {
    AuthEmptyRequest {}
    AuthChangeResponse { 1 header: ResponseHeader }

    AuthUserAddRequest {
        1 name: string,
        2 password: string,
        3 options: UserAddOptions,
        4 hashed_password: string as "hashedPassword",
    }
    UserAddOptions { 1 no_password: bool }
    AuthUserChangePasswordRequest {
        1 name: string,
        2 password: string,
        3 hashed_password: string as "hashedPassword",
    }
    /// For `UserGet`, `UserDelete` and `RoleAdd`.
    AuthNameRequest { 1 name: string }
    AuthUserGrantRoleRequest { 1 user: string, 2 role: string }
    AuthUserRevokeRoleRequest { 1 name: string, 2 role: string }
    /// For `UserGet` and `RoleList`.
    AuthRolesResponse { 1 header: ResponseHeader, 2 roles: [string] }
    AuthUserListResponse { 1 header: ResponseHeader, 2 users: [string] }

    /// For `RoleGet` and `RoleDelete`.
    AuthRoleRequest { 1 role: string }
    AuthRoleGetResponse { 1 header: ResponseHeader, 2 perm: [Permission] }
    AuthRoleGrantPermissionRequest { 1 name: string, 2 perm: Permission }
    AuthRoleRevokePermissionRequest { 1 role: string, 2 key: bytes, 3 range_end: bytes }
    Permission {
        1 perm_type: (enum PermissionType) as "permType", 2 key: bytes, 3 range_end: bytes
    }
}
